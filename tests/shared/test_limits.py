"""The limits of input, and the page that states them."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from roleml.cli.main import main
from roleml.library.conductor.helpers import detect_templates
from roleml.shared.limits import LIMITS, Limit, check_limit
from roleml.shared.yaml_files import BrokenFileError, load_yaml, named_values

PAGE = Path(__file__).parents[2] / "docs/reference/limits.md"


@pytest.fixture(autouse=True)
def in_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def loaded(text):
    Path("a.yaml").write_text(text)
    return load_yaml("a.yaml")


def laughs(levels, form="[{}]", first="[a, a, a, a, a, a, a, a, a]"):
    lines = [f"a{at + 1}: &a{at + 1} " + form.format(", ".join([f"*a{at}"] * 9)) for at in range(levels - 1)]
    return "\n".join([f"a0: &a0 {first}", *lines])


def test_the_page_has_the_limits_of_the_code():
    rows = re.findall(r"^\| `(.+?)` \| ([\d,]+) \| (.+?) \|$", PAGE.read_text(), re.MULTILINE)
    assert rows == [(name, f"{most:,}", counts) for name, (most, counts) in LIMITS.items()]


def test_the_limit_itself_is_accepted():
    check_limit("pixels", 8192, "found", "advice")
    with pytest.raises(ValueError, match=r"^found, and the limit 'pixels' is 8,192; advice$"):
        check_limit("pixels", 8193, "found", "advice")


@pytest.mark.parametrize(
    ("text", "limit"),
    [
        (laughs(9), "YAML aliases"),
        (laughs(12, "{{<<: [{}]}}", "{a: 1}"), "YAML aliases"),
        (laughs(5, first="x" * 20_000), "YAML aliases"),
        ("a: &a [1, [*a]]", "YAML nesting"),
        ("a: &a {<<: *a}", "YAML nesting"),
        ("[" * 102 + "]" * 102, "YAML nesting"),
        ("a0: &a0 1\n" + "".join(f"a{at + 1}: &a{at + 1} [*a{at}]\n" for at in range(200)), "YAML nesting"),
    ],
    ids=["aliases", "merges", "long texts", "itself", "merges itself", "brackets", "chain"],
)
def test_yaml_beyond_a_limit_is_refused_with_its_place(text, limit):
    with pytest.raises(BrokenFileError, match=rf"^a\.yaml:\d+:\d+: .*the limit '{limit}'"):
        loaded(text)


def test_usual_aliases_and_nesting_are_read():
    assert len(loaded(laughs(4))["a3"]) == 9
    assert loaded("[" * 100 + "]" * 100)


def test_a_large_value_may_have_some_aliases(monkeypatch):
    monkeypatch.setitem(LIMITS, "YAML aliases", Limit(10, ""))
    assert len(loaded(f"[&a {list(range(200))}, *a, *a, *a]")) == 4


@pytest.mark.slow
def test_includes_that_multiply_are_refused():
    for at in range(9):
        Path(f"{at}.yaml").write_text(f"- !include {at + 1}.yaml\n" * 9)
    Path("9.yaml").write_text("a")
    with pytest.raises(BrokenFileError, match="the limit 'YAML includes'"):
        load_yaml("0.yaml")


def test_the_first_file_may_have_any_number_of_includes(monkeypatch):
    monkeypatch.setitem(LIMITS, "YAML includes", Limit(2, ""))
    Path("b.yaml").write_text("1")
    assert loaded("- !include b.yaml\n" * 3) == [1, 1, 1]


def test_aliases_of_an_included_value_count_with_its_size():
    Path("b.yaml").write_text(laughs(4))
    with pytest.raises(BrokenFileError, match="the limit 'YAML aliases'"):
        loaded(laughs(4, first="!include b.yaml"))


def test_a_large_file_is_not_read_as_yaml(monkeypatch):
    monkeypatch.setitem(LIMITS, "YAML size", Limit(5, ""))
    with pytest.raises(BrokenFileError, match="has 6 bytes, and the limit 'YAML size'"):
        loaded("a: 123")


def test_values_on_the_command_line_have_the_limits_of_files(capsys):
    with pytest.raises(ValueError, match="YAML nesting"):
        named_values(["a=&a [*a]"])
    for words in (["data", "t.csv", "--types", "[&a [*a]]"], ["sweep", "s.yaml", "--set", "lr=&a [*a]"]):
        with pytest.raises(SystemExit):
            main(words)
        assert "the limit 'YAML nesting'" in capsys.readouterr().err


@pytest.mark.parametrize(
    "text", ["$c[0-999999999]", f"$a[1-{10**30}]", "a/$e[1-999999999,2]", "$r[0,9999999999,1,99999999]"]
)
def test_a_template_with_too_many_values_is_refused(text):
    with pytest.raises(ValueError, match="the limit 'clients'"):
        detect_templates({"a": text})


def test_a_profile_with_too_many_actors_is_reported_at_its_line(capsys):
    Path("c.yaml").write_text("profiles: [{name: client, count: 1000000000}]\nroles: {}\n")
    assert main(["check", "c.yaml"]) == 1
    assert re.search(r"c\.yaml:1:34: .*the limit 'clients'", capsys.readouterr().out)


@pytest.mark.parametrize(("flag", "limit"), [("--clients", "clients"), ("--size", "pixels")])
def test_options_of_data_are_refused_before_a_file_is_opened(flag, limit, capsys):
    assert main(["data", "absent.csv", flag, str(10**9)]) == 2
    assert f"is 1,000,000,000, and the limit '{limit}'" in capsys.readouterr().err


@pytest.mark.extra
@pytest.mark.parametrize(
    ("sweep", "words"),
    [
        ("{}", [word for name in "abc" for word in ("--set", f"{name}={','.join(map(str, range(100)))}")]),
        ("{}", ["--seeds", "1000000"]),
        ("{trials: 1000000, settings: {lr: {low: 0.1, high: 1}}}", []),
    ],
)
def test_a_sweep_with_too_many_runs_is_refused_with_their_number(sweep, words, capsys):
    Path("config.yaml").write_text("federated: {model: mlp, data: digits}")
    Path("s.yaml").write_text(f"sweep: {sweep}")
    assert main(["sweep", "s.yaml", *words]) == 2
    assert "the sweep has 1,000,000 runs, and the limit 'sweep runs'" in capsys.readouterr().err
