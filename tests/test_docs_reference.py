"""The generated reference of names and options, compared with the objects that Python imports."""

from __future__ import annotations

import enum
import inspect
import json
import pkgutil
import re
import subprocess
import sys
from types import FunctionType

import pytest

from roleml.experiments.short_form.choices.methods import ROBUST
from roleml.exports import UNLISTED
from roleml.library.algorithms import ALGORITHMS
from roleml.library.mergers.server import OPTIMIZERS
from roleml.library.rounds.decays import DECAYS
from roleml.library.updates.pipeline import STEPS
from roleml.shared.importing import as_class
from tests.manual import API_PAGES, DOCS, public_names
from tests.programs import ROOT


def api_entries() -> dict[str, str]:
    """Return the text below each name's heading, by the dotted name."""
    entries = {}
    for page in API_PAGES:
        for section in page.read_text(encoding="utf-8").split("\n## ")[1:]:
            package, *parts = section.split("\n### ")
            for part in parts:
                entries[f"{package.strip()}.{part.split('`')[1]}"] = part.partition("\n\n")[2]
    return entries


def test_each_public_name_has_a_signature_and_a_sentence() -> None:
    entries = api_entries()
    listed = {name for name in public_names() if name.rpartition(".")[2] not in UNLISTED}
    # These two are old names of classes that the reference has under `roleml.library.trainers`.
    assert set(entries) == listed - {"roleml.library.rounds.LocalTrainer", "roleml.library.rounds.Request"}
    for name, entry in entries.items():
        assert re.match(r"```python\n[^`]+```\n\n(?!- |It inherits).+\.\n", entry), name
        assert not re.findall(r"(?m)^- `[^`]+`$", entry), f"a member of {name} has no docstring"


def written_parameters(function: FunctionType) -> list[str]:
    """Return the parameters in a function's code. The `__signature__` of `train` also has each option."""
    plain = FunctionType(function.__code__, {}, closure=function.__closure__)
    return [name for name in inspect.signature(plain).parameters if name != "self"]


def test_the_signatures_have_the_parameters_that_python_finds() -> None:
    shown, found = {}, {}
    for name, entry in api_entries().items():
        value = pkgutil.resolve_name(name)
        function = value.__init__ if inspect.isclass(value) else value
        is_ours = inspect.isfunction(function) and function.__module__ != "typing"
        if is_ours and not isinstance(value, enum.EnumMeta):
            shown[name] = re.findall(r"(\w+): ", entry.split("```")[1])
            found[name] = written_parameters(inspect.unwrap(function))
    assert len(found) > 80
    assert shown == found


def test_the_api_reference_needs_no_installed_package() -> None:
    program = (
        "import sys; sys.path.append('docs/tools'); import api_reference as api;"
        "print(*map(api.markdown_page, sorted(api.PAGES)), sep='', end='')"
    )
    text = subprocess.check_output(
        [sys.executable, "-S", "-Xutf8", "-c", program], cwd=ROOT, encoding="utf-8"
    )
    assert text == "".join(page.read_text(encoding="utf-8") for page in API_PAGES)


def test_each_option_of_a_named_method_has_its_default_and_a_meaning() -> None:
    page = (DOCS / "reference/method-options.md").read_text(encoding="utf-8")
    with_short_names = {name: as_class(name) for name in (*ROBUST, "mlp")}
    for name, cls in {**ALGORITHMS, **OPTIMIZERS, **STEPS, **DECAYS, **with_short_names}.items():
        section = page.split(f"\n### `{name}`\n")[1].split("\n#")[0]
        defaults = dict(re.findall(r"(?m)^\| `(\w+)` \| (.*?) \| .{10,} \|$", section))
        parameters = inspect.signature(cls).parameters
        assert list(defaults) == list(parameters), name
        for option, parameter in parameters.items():
            if parameter.default not in (None, parameter.empty):
                assert defaults[option] == f"`{json.dumps(parameter.default)}`", name


def test_an_option_without_a_meaning_stops_the_generator(monkeypatch: pytest.MonkeyPatch) -> None:
    class Tuned(OPTIMIZERS["fedadam"]):
        """FedAdam with a further option."""

        def __init__(self, lr: float = 0.1, gamma: float = 1.0) -> None:
            super().__init__(lr * gamma)

    monkeypatch.syspath_prepend(DOCS / "tools")
    with pytest.raises(ValueError, match="the option 'gamma' of tuned is not described"):
        pkgutil.resolve_name("method_options:method_section")("tuned", Tuned)
