"""Classes and functions are stored and sent under the names by which actors of a1609ed9 resolve them."""

from __future__ import annotations

import pkgutil
from pathlib import Path

from roleml.exports import EXPORTS, exports_of
from roleml.messaging.codec.classes import wire_name
from roleml.names import with_released_names
from roleml.runs.json_values import plain
from roleml.shared.named import as_named

#: The names that a1609ed9 wrote for its roles, architectures, algorithms, steps, mergers, models, datasets,
#: short names and types of messages.
STORED = (Path(__file__).parent / "names/stored.txt").read_text(encoding="utf-8").split()


def test_a_class_keeps_its_stored_name_wherever_it_moves() -> None:
    packages = [f"roleml.library.{subject}" for subject in EXPORTS]
    exported = [f"{package}.{name}" for package in packages for name in exports_of(package)]
    public = {name: pkgutil.resolve_name(name) for name in exported}

    changed = {}
    for stored in STORED:
        value = pkgutil.resolve_name(stored)
        spellings = [name for name in public if public[name] is value]
        spellings.append(f"{value.__module__}.{value.__name__}")
        written = {as_named(value), plain(value), wire_name(value).replace(":", ".")}
        written.update(with_released_names({"classes": spellings})["classes"])
        if written != {stored.replace(":", ".")}:
            changed[stored] = written
    assert not changed, "add a row to STORED_PATHS in roleml/names.py"
