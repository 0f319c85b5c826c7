"""Write `roleml-stubs/`, where type checkers find the old paths of modules. Run it with `make schema`.

It is a partial stub package (PEP 561), so type checkers read all other modules in `roleml/`.
"""

from __future__ import annotations

import importlib
import shutil
from pathlib import Path

from roleml.legacy import MOVED, RENAMED

HERE = Path(__file__).resolve().parent
STUBS = HERE.parents[1] / "roleml-stubs"
#: all modules of f6580d3 and 5c1518a, and those that the manuals of the other releases named
RELEASED = (HERE / "names/modules.txt").read_text(encoding="utf-8").split()


def old_names(module: str) -> str:
    """Return the lines that give a module the names that it has lost."""
    lines = ""
    for old, current in RENAMED.items():
        (place, _, name), (home, _, today) = old.rpartition("."), current.rpartition(".")
        if place == module:
            lines += f"from {home} import {today} as _{name}\n\n{name} = _{name}\n"
    return lines


def files() -> dict[Path, str]:
    """Return the content of each file."""
    found, paths = {STUBS / "py.typed": "partial\n"}, {*RELEASED, *MOVED}
    for old in paths:
        module = importlib.import_module(old)
        is_real = hasattr(module, "__file__")
        if is_real and module.__name__ == old:
            continue
        place = STUBS.joinpath(*old.split(".")[1:])
        if any(path.startswith(f"{old}.") for path in paths):
            found[place / "__init__.pyi"] = f"from {module.__name__} import *\n" if is_real else ""
        elif is_real:
            found[place.with_suffix(".pyi")] = f"from {module.__name__} import *\n{old_names(old)}"
    return found


if __name__ == "__main__":
    texts = files()
    shutil.rmtree(STUBS, ignore_errors=True)
    for file, text in texts.items():
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text, encoding="utf-8")
