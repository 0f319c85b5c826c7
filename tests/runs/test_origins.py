"""The packages, commits and input files of runs, and the warnings about their differences."""

from __future__ import annotations

import importlib.metadata
import importlib.util
import sys
from pathlib import Path

import pytest

from roleml.cli.main import main
from roleml.runs.compare.origins import origin_warnings
from roleml.runs.input_files import data_checksum
from roleml.runs.origin import command_line, imported_packages, versions_of
from roleml.runs.run import Run

ROLE = """
from pathlib import Path
import roleml.essentials as rml

class Reader(rml.Role, rml.Runnable):
    metrics = rml.Metrics()

    def __init__(self, corpus, log):
        super().__init__()
        self.corpus, self.log = Path(corpus), Path(log)

    def run(self):
        with self.log.open("a") as file:
            file.write("a run\\n")
        self.metrics.log(1, loss=float(self.corpus.read_text()))
"""
CONFIG = """
profiles:
  - name: a
    roles: {reader: {class: corpus_reader.Reader, options: {corpus: corpus.txt, log: log.txt}}}
"""


def test_the_versions_are_those_of_the_distributions_of_the_imported_modules():
    versions = versions_of({"yaml", "msgpack", "no_such_module"})
    expected = {name: importlib.metadata.version(name) for name in ("pyyaml", "msgpack")}
    assert versions.keys() - expected.keys() == {"roleml", "build", "python"}
    assert versions.items() >= expected.items()
    assert "pytest" in imported_packages(outside=Path("code").absolute())
    assert imported_packages(outside=Path(pytest.__file__).parent).isdisjoint(("pytest", "json"))


def test_listing_the_imported_packages_does_not_execute_a_lazy_module(tmp_path, monkeypatch):
    (tmp_path / "heavy.py").write_text("raise ImportError('it is executed')")
    spec = importlib.util.spec_from_file_location("heavy", tmp_path / "heavy.py")
    spec.loader = importlib.util.LazyLoader(spec.loader)
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    monkeypatch.setitem(sys.modules, "heavy", module)
    assert "heavy" not in imported_packages(outside=tmp_path)


@pytest.mark.parametrize(
    ("typed", "stored"),
    [
        ("amqps://me:s3@hub/v?proxy=http%3A%2F%2Fme%3As3%40gate", "amqps://me:...@hub/v?proxy=...%40gate"),
        ("amqps://hub/v?proxy=http%3A%2F%2Fgate", "amqps://hub/v?proxy=http%3A%2F%2Fgate"),
        ("--password s3 --hf-token=s3 --lr 0.1", "--password ... --hf-token=... --lr 0.1"),
        ("--secret-key s3 --apikey=s3 --passwd s3", "--secret-key ... --apikey=... --passwd ..."),
        ("db.password=s3 --set=Token=s3=s3 --set lr=0.1", "db.password=... --set=Token=... --set lr=0.1"),
        ("amqp://me:s3key=s3@hub", "amqp://me:...@hub"),
        ("--max-tokens 9 --password-file a --sign me.key", "--max-tokens 9 --password-file a --sign me.key"),
    ],
)
def test_the_stored_command_has_no_password_of_a_proxy_or_of_a_script(monkeypatch, typed, stored):
    monkeypatch.setattr(sys, "argv", ["train.py", *typed.split()])
    assert command_line().replace("'", "").replace('"', "") == f"train.py {stored}"


def test_the_checksum_reads_no_path_that_leaves_the_data(tmp_path):
    (tmp_path / "data").mkdir()
    for name in ("data/inside", "outside"):
        (tmp_path / name).write_text("text")
    roots = [str(tmp_path / "data")]
    assert data_checksum({"option": str(tmp_path / "data/inside")}, roots) is not None
    assert data_checksum({"option": str(tmp_path / "data/../outside")}, roots) is None


def test_the_checksum_omits_the_output_of_a_run_whose_folder_is_among_the_data(tmp_path):
    output = tmp_path / "site/runs/1"
    output.mkdir(parents=True)
    config = {"readings": str(tmp_path / "readings.txt"), "notes": str(output / "notes.txt")}
    for path in config.values():
        Path(path).write_text("text")
    of_readings = data_checksum({"readings": config["readings"]}, [str(tmp_path)])
    assert data_checksum(config, [str(tmp_path)], str(output)) == of_readings is not None


def test_a_comparison_names_the_packages_and_commits_that_differ():
    def run(name, commit, versions):
        details = {"hub": {}, "machine_versions": {"pi1": versions, "pi2": versions, "hub": {"numpy": "1"}}}
        return Run(Path(name), name, code={"commit": commit * 40}, details=details)

    first = run("a", "1", {"numpy": "2.6", "scipy": "1.18"})
    assert list(origin_warnings([first, run("b", "1", {"numpy": "2.6"})])) == []
    assert list(origin_warnings([first, run("b", "2", {"numpy": "2.7"})])) == [
        "the runs had different versions of numpy at pi1, pi2: 2.6 in a; 2.7 in b",
        "the runs come from different commits: 11111111 in a; 22222222 in b",
    ]


@pytest.mark.extra  # a sweep draws a plot
def test_a_sweep_and_a_comparison_notice_an_edited_input_of_an_own_role(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", sys.path[:])
    for name, text in {
        "corpus_reader.py": ROLE,
        "app.yaml": CONFIG,
        "corpus.txt": "1",
        "log.txt": "",
    }.items():
        Path(name).write_text(text)
    sweep = ["sweep", "app.yaml", "--seeds", "1", "-o", "swept"]
    assert main(sweep) == 0
    Path("log.txt").write_text("an output may change")
    assert main(sweep) == 0
    Path("corpus.txt").write_text("2")
    assert main(sweep) == 2
    assert "corpus.txt has changed" in capsys.readouterr().err
    assert main(["simulate", "app.yaml", "--seed", "7", "-o", "later"]) == 0
    assert main(["compare", "swept", "later"]) == 0
    assert "different data in corpus.txt" in "".join(capsys.readouterr())
