"""`roleml data`, and the first lines of a run."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from roleml.cli.main import main

CONFIG = """
profiles: [{name: server}, {name: client, count: 2}]
roles:
  client.*:
    trainer:
      class: epoch
      impl:
        model: &model {class: mlp, constructor_args: {n_features: 1, n_classes: 2}}
        dataset: {constructor: table, constructor_args: {file: t.csv, by: site, client: '$c[0-1]'}}
  server:
    client-selector: random-selector
    configurator: configurator
    aggregator: {class: aggregator, impl: {merger: average}}
    coordinator: {class: coordinator, options: {rounds: 1, clients: 2}, impl: {model: *model}}
relationship_rules: {server: {client: client.*/trainer}, conductor: {coordinator: server}}
experiment: {commands: [call coordinator run]}
"""
UNDERSTOOD = """\
t.csv    30 rows in 2 classes (ill, well): 21 training, 3 validation, 6 test
clients  2 (north, south), with 7 to 14 training rows each
target   label
columns  numeric: age
"""
PLOT = """
client    samples  ill well
north          14  ███ ····
south           7  ··· ▄▄▄▄
"""


@pytest.fixture(autouse=True)
def _files(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    Path("t.csv").write_text("site;age;label\n" + "north;50;ill\n" * 20 + "south;20;well\n" * 10)
    Path("run.yaml").write_text(CONFIG)
    Path("short.yaml").write_text("federated: {model: mlp, data: t.csv, by: site}")


@pytest.mark.parametrize("line", ["t.csv --by site", "run.yaml", "short.yaml"])
def test_it_shows_who_has_what(line: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["data", *line.split()]) == 0
    assert capsys.readouterr().out == UNDERSTOOD + PLOT


def test_a_run_begins_with_the_same_lines(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["simulate", "run.yaml"]) == 0
    assert capsys.readouterr().err.count(UNDERSTOOD) == 1


def test_it_prints_a_schema_that_a_configuration_can_include(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["data", "t.csv", "--by", "site", "--classes", "well,ill", "--json"]) == 0
    Path("schema.json").write_text(text := capsys.readouterr().out)
    assert json.loads(text)["inputs"][0]["mean"] == 40
    Path("run.yaml").write_text(CONFIG.replace("by: site", "schema: !include schema.json , by: site"))
    assert main(["data", "run.yaml"]) == 0
    assert "(well, ill)" in capsys.readouterr().out


def test_other_datasets_are_counted(capsys: pytest.CaptureFixture[str]) -> None:
    Path("run.yaml").write_text(
        CONFIG.replace("table", "digits").replace("file: t.csv, by: site", "clients: 2")
    )
    assert main(["data", "run.yaml"]) == 0
    assert "client1/trainer dataset  719 samples: 0 x" in capsys.readouterr().out


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("t.tsv", "did you mean 't.csv'"),
        ("t.csv --by sit", "did you mean 'site'"),
        ("run.yaml --by a", "there"),
    ],
)
def test_a_mistake_is_a_usage_error(line: str, message: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["data", *line.split()]) == 2
    assert message in capsys.readouterr().err


def test_missing_values_are_counted_for_each_column(capsys: pytest.CaptureFixture[str]) -> None:
    Path("gaps.csv").write_text("age;size;label\n" + "50;1;ill\n20;2;well\n" * 10 + ";2;ill\n" * 3)
    assert main(["data", "gaps.csv"]) == 0
    assert ["missing", "3", "values", "in", "age"] in [
        line.split() for line in capsys.readouterr().out.splitlines()
    ]
