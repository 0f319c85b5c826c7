"""The lazy imports of Python 3.15 hide no code. On Python 3.14, the same scripts import eagerly."""

from __future__ import annotations

import importlib
import pickle
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from roleml.library.data.common.own_generators import _referents
from roleml.library.models.own_code import OwnCode
from roleml.messaging.codec import Codec
from roleml.runs.user_code import own_code
from roleml.shared.named import as_named
from roleml.simulation.virtual.copies import Copies

HAS_LAZY_IMPORTS = sys.version_info >= (3, 15)
FILES = {
    "lazy_helper.py": "steps = [0]\n\ndef answer():\n    steps[0] += 1\n    return 42 + 0 * steps[0]\n",
    "lazy_package/__init__.py": "",
    "lazy_package/inner.py": "from lazy_helper import answer\n",
    "lazy_package/other.py": "",
    "lazy_front/__init__.py": "lazy from lazy_helper import answer\n",
}
#: the imports of a script, and its call of the helper
IMPORTS = [
    ("lazy import lazy_helper", "lazy_helper.answer()"),
    ("lazy import lazy_helper as helper", "helper.answer()"),
    ("lazy from lazy_helper import answer", "answer()"),
    ("lazy from lazy_helper import answer", "(lambda: answer())()"),
    ("__lazy_modules__ = ['lazy_helper']\nimport lazy_helper", "lazy_helper.answer()"),
    ("__lazy_modules__ = ['lazy_helper']\nfrom lazy_helper import answer", "answer()"),
    ("lazy import lazy_package.inner\nlazy import lazy_package.other", "lazy_package.inner.answer()"),
    ("lazy import lazy_package.inner as inner", "inner.answer()"),
    ("lazy from lazy_package import inner", "inner.answer()"),
    ("import lazy_front", "lazy_front.answer()"),
]
#: each way in which a function travels: what the sender calls, and what the receiver calls
COPIERS = {
    "message": (Codec(allow_pickle=True).encode, Codec(allow_pickle=True).decode),
    "option": (lambda value: pickle.dumps(as_named(value)), lambda data: pickle.loads(data).value),
    "virtual clock": (Copies().pack, Copies().unpack),
}


def for_this_python(source: str) -> str:
    return source if HAS_LAZY_IMPORTS else source.replace("lazy ", "")


def forget_modules() -> None:
    for name in [name for name in sys.modules if name.startswith(("lazy_helper", "lazy_pack", "lazy_front"))]:
        del sys.modules[name]


@pytest.fixture
def define(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Callable[[str, str], Any]]:
    """Return a function that runs a script with these imports, and returns its function `work`."""
    for name, source in FILES.items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(for_this_python(source), encoding="utf-8")
    monkeypatch.syspath_prepend(tmp_path)
    importlib.invalidate_caches()

    def run_script(imports: str, result: str) -> Any:
        script = tmp_path / "script.py"
        source = for_this_python(f"{imports}\n\ndef work(plot=False):\n    return {result}\n")
        script.write_text(source, encoding="utf-8")
        variables = {"__name__": "__main__"}
        exec(compile(source, script, "exec"), variables)
        assert ("lazy_helper" not in sys.modules) == HAS_LAZY_IMPORTS
        return variables["work"]

    yield run_script
    forget_modules()


@pytest.mark.parametrize(("imports", "call"), IMPORTS)
def test_a_run_has_the_helper_of_a_script_before_and_after_its_first_use(define, tmp_path, imports, call):
    work = define(imports, call)
    before = own_code([str(tmp_path)], {"model": as_named(work)})
    assert "lazy_helper.py" in before
    work()
    assert own_code([str(tmp_path)], {"model": as_named(work)}) == before


@pytest.mark.parametrize(("imports", "call"), IMPORTS)
def test_a_run_has_the_helper_of_a_module(define, tmp_path, imports, call):
    define(imports, call)
    assert "lazy_helper.py" in own_code([str(tmp_path)], {"roles": {"a": {"b": {"class": "script.work"}}}})


@pytest.mark.parametrize("way", COPIERS)
@pytest.mark.parametrize(("imports", "call"), IMPORTS)
def test_a_copy_of_a_function_finds_its_helper(define, way, imports, call):
    send, receive = COPIERS[way]
    data = send(define(imports, call))
    forget_modules()
    getattr(sys, "lazy_modules", set()).difference_update({"lazy_package.inner", "lazy_package.other"})
    assert receive(data)() == 42


@pytest.mark.parametrize("way", COPIERS)
@pytest.mark.parametrize("missing", ["import lazy_missing as draw", "from lazy_package import draw"])
def test_a_missing_module_fails_only_where_it_is_used(define, tmp_path, way, missing):
    imports = f"lazy import lazy_helper\nlazy {missing}"
    if HAS_LAZY_IMPORTS:
        work = define(imports, "draw if plot else lazy_helper.answer()")
    else:
        work = define("import lazy_helper", "exec(plot) if plot else lazy_helper.answer()")
    assert "lazy_helper.py" in own_code([str(tmp_path)], {"model": as_named(work)})
    send, receive = COPIERS[way]
    copy = receive(send(work))
    assert copy() == 42
    with pytest.raises(ImportError, match=r"lazy_missing|lazy_package"):
        copy(plot=missing)


@pytest.mark.parametrize(("imports", "call"), IMPORTS)
def test_the_state_of_a_helper_counts_as_that_of_a_model(define, imports, call):
    work = define(imports, call)
    code = OwnCode(work)
    before = code.outside_state()
    work()
    assert code.outside_state() != before


def test_the_variables_of_a_dataset_include_those_of_a_helper(define):
    assert _referents(define("lazy from lazy_helper import steps", "steps")) == [[0]]
