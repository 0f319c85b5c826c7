"""Each name, flag and key in the manual of the last release still exists, or has an upgrade step."""

from __future__ import annotations

import json
import os
import pkgutil
import re
import subprocess
import sys
from pathlib import Path

import pytest

from roleml.cli.main import parser
from tests.programs import ROOT
from tests.released.conftest import extract_package
from tests.released.flags import parsers
from tests.released.releases import LAST_RELEASE
from tests.released.shown_names import (
    Name,
    api_names,
    environment_variables,
    extras,
    imported_names,
    read_manual,
    reference_names,
)


def variables_in_package(checkout: Path) -> set[Name]:
    return environment_variables(
        "\n".join(file.read_text("utf-8") for file in checkout.glob("roleml/**/*.py"))
    )


def released_flags(checkout: Path) -> set[Name]:
    """Return the flags of a release, as its own parser has them."""
    program = [sys.executable, "-P", ROOT / "tests/released/flags.py"]
    output = subprocess.check_output(program, env={**os.environ, "PYTHONPATH": str(checkout)})
    return {Name(command, flag) for command, flags in json.loads(output).items() for flag in flags}


def released_names(checkout: Path) -> set[Name]:
    manual = read_manual(checkout)
    words = set(re.findall(r"--[\w-]+", manual))
    shown_flags = {flag for flag in released_flags(checkout) if flag.word in words}
    variables = environment_variables(manual) & variables_in_package(checkout)
    return reference_names(checkout) | imported_names(manual) | shown_flags | variables | extras(checkout)


def todays_names() -> set[Name]:
    flags = {Name(each.prog, flag) for each in parsers(parser()) for flag in each.flags()}
    return reference_names(ROOT) | flags | variables_in_package(ROOT) | extras(ROOT)


def can_be_imported(name: Name) -> bool:
    """Return True for a name in a module, or for a member that a class has, perhaps from a base class."""
    try:
        pkgutil.resolve_name(f"{name.place}.{name.word}")
    except ImportError, AttributeError, ValueError:  # the last one: the place is not a dotted name
        return False
    return True


def has_upgrade_step(name: Name) -> bool:
    """Return True if a step from the last release begins with the name, and the last word of its place.

    A step that names a function also covers the positions of its parameters, and all of them if it has gone.
    """
    steps = (ROOT / "docs/reference/upgrading.md").read_text("utf-8").split("\n## Coming from ")[1]
    owner = re.findall(r"\w+", name.place)[-1]
    function = name.place.split()[-1].removesuffix("()")
    is_covered_by_owner = name.place.endswith("()") and (
        name.place.startswith("argument ") or not can_be_imported(Name(*function.rsplit(".", 1)))
    )
    word = owner if is_covered_by_owner else name.word
    for cell in re.findall(r"(?m)^\| (.*?) \|", steps):
        code = " ".join(re.findall(r"`(.+?)`", cell))
        if re.search(rf"(?<![\w-]){re.escape(word)}(?![\w-])", code) and owner.lower() in cell.lower():
            return True
    return False


@pytest.mark.slow
@pytest.mark.extra
def test_each_name_in_the_released_manual_exists_or_has_an_upgrade_step(tmp_path: Path) -> None:
    extract_package(LAST_RELEASE, tmp_path / "released", "docs", "examples", "README.md", "pyproject.toml")
    shown = released_names(tmp_path / "released")
    one_of_each_kind = {
        Name("roleml.essentials", "Role"),
        Name("roleml.essentials.Role", "call"),
        Name("roleml.federated.train()", "quiet"),
        Name("argument 1 of roleml.federated.train()", "model"),
        Name("roleml", "federated"),
        Name("roleml train", "--rounds"),
        Name("keys.md, A site", "min_count"),
        Name("options.md, Training", "per_round"),
        Name("method-options.md, Algorithms, fedprox", "mu"),
        Name("the environment", "ROLEML_BROKER"),
        Name("the extras", "torch"),
    }
    assert one_of_each_kind <= shown

    gone = [name for name in sorted(shown - todays_names()) if not can_be_imported(name)]
    assert [name for name in gone if not has_upgrade_step(name)] == []


@pytest.mark.parametrize(
    ("signature", "broken"),
    [
        ("(a, b, new=1, *, c)", ""),
        ("(a, b, c, *, new=1)", ""),
        ("(a, new=1, b=2, *, c)", "b"),
        ("(b, a, *, c)", "ab"),
        ("(a, *, b, c)", "b"),
        ("(a, b)", "c"),
    ],
)
def test_a_parameter_that_has_moved_or_gone_is_noticed(signature: str, broken: str) -> None:
    page = "## package\n\n### [`Class`](file.py)\n\n- `method{} -> None`: Do it.\n"
    gone = set(api_names(page.format("(a, b, *, c)"))) - set(api_names(page.format(signature)))
    assert {name.word for name in gone} == set(broken)
