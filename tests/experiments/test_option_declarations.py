"""An option has one declaration, and everything else follows from it."""

from __future__ import annotations

import inspect
import runpy
import shutil
from pathlib import Path
from typing import Any, get_type_hints

import pytest

from roleml import federated
from roleml.core.builders.errors import ConfigError
from roleml.experiments.keys import ExperimentOptions
from roleml.experiments.short_form.choices.options import TRAINING
from roleml.federated.keyword_arguments import StatisticsKeywords, TrainKeywords
from roleml.simulation import Experiment
from tests.programs import ROOT, run_program

#: The section `experiment` has the first of these options, so the code that reads it exists.
NEW_OPTIONS = """\
    idle_models_mb: Annotated[
        float | None,
        Option("memory for idle models", group=HelpGroup.MODEL, minimum=1, below=99, changes_results=False),
    ] = None
    warmup: Annotated[int, Option("warm-up rounds", group=HelpGroup.ROUNDS, absent_in_old_runs=True)] = 3
"""

USE_NEW_OPTIONS = """
import sys

from roleml import federated
from roleml.cli.main import main
from roleml.core.builders.errors import ConfigError
from roleml.runs.options import compared_options
from roleml.runs.run import Run

assert main("train digits --model mlp --rounds 1 --clients 2 --idle-models-mb 7 -o flag -q".split()) == 0
call = federated.train("mlp", "digits", rounds=1, clients=2, idle_models_mb=8, warmup=4, output="call")
runs = [Run.read(call.folder.with_name(name)) for name in ("old", "flag", "call")]
assert [run.settings["experiment"]["idle_models_mb"] for run in runs] == [1000, 7, 8]
old, from_flag, from_call = compared_options(runs)
assert old == from_flag
assert from_call == old | {"warmup": 4}
try:
    federated.train("mlp", "digits", idle_models_mb=99)
except ConfigError as error:
    print(error)
sys.exit(main(["train", "--help"]))
"""


@pytest.mark.long
@pytest.mark.slow
@pytest.mark.extra
def test_a_new_option_needs_only_its_declaration_and_generated_files(tmp_path: Path) -> None:
    federated.train("mlp", "digits", rounds=1, clients=2, output=tmp_path / "old", quiet=True)
    shutil.copytree(ROOT / "roleml", tmp_path / "roleml")
    shutil.copytree(ROOT / "docs", tmp_path / "docs", ignore=shutil.ignore_patterns("images"))
    declarations = tmp_path / "roleml/experiments/short_form/choices/options.py"
    source = declarations.read_text(encoding="utf-8")
    declarations.write_text(source.replace("    rounds: ", f"{NEW_OPTIONS}    rounds: ", 1), encoding="utf-8")
    (tmp_path / "program.py").write_text(USE_NEW_OPTIONS, encoding="utf-8")

    for program in ("generate", "program"):
        code, output = run_program(tmp_path, program, PYTHONPATH=str(tmp_path / "docs/tools"))
        assert code == 0, output

    assert "expected a number of at least 1 and below 99, not 99" in output
    assert output.index("\nthe model:") < output.index("--idle-models-mb N") < output.index("\nthe rounds:")
    for file, text in {
        "docs/reference/options.md": "| `idle_models_mb` | memory for idle models (*not compared*)",
        "docs/run.schema.json": '"exclusiveMaximum": 99',
        "roleml/federated/keyword_arguments.py": "idle_models_mb: Number | None",
    }.items():
        assert text in (tmp_path / file).read_text(encoding="utf-8")


@pytest.mark.check
def test_the_files_that_repeat_the_declarations_are_up_to_date() -> None:
    for path, text in runpy.run_path(str(ROOT / "docs/tools/option_files.py"))["files"]().items():
        assert path.read_text(encoding="utf-8") == text, f"{path.name} is out of date: make schema"


def test_a_new_option_with_a_default_says_that_old_runs_lack_it() -> None:
    in_first_records = "rounds epochs algorithm of delta seed test validation size grey keep batch_size"
    in_first_records += " shuffle drop_last prefetch"
    for name, field in TRAINING.fields.items():
        if field.default is not None and field.option.changes_results:
            assert field.option.absent_in_old_runs != (name in in_first_records.split()), name


@pytest.mark.parametrize(
    ("function", "keywords"), [(federated.train, TrainKeywords), (federated.statistics, StatisticsKeywords)]
)
def test_type_checkers_and_help_show_the_same_parameters(function: Any, keywords: type) -> None:
    typed = {*get_type_hints(function), *get_type_hints(keywords)} - {"options", "return"}
    assert typed == set(inspect.signature(function).parameters)


def handwritten(**section: Any) -> Experiment:
    return Experiment(Path("a.yaml"), {"profiles": [{"name": "a"}], "experiment": section})


def short(**section: Any) -> Experiment:
    options = {"model": "mlp", "data": "digits", "stack": 9}
    return Experiment(Path("a.yaml"), {"federated": options, "experiment": section})


@pytest.mark.parametrize("written", ["stack", "batch"])
@pytest.mark.parametrize("changed", ["stack", "batch"])
def test_batch_is_another_name_of_stack(written: str, changed: str) -> None:
    experiment = handwritten(**{written: 4})
    assert (experiment.stack, experiment.batch) == (4, 4)
    assert experiment.changed(**{changed: 1}).stack == 1
    assert experiment.changed(settings={f"experiment.{changed}": 2}).stack == 2
    assert short(**{written: 4}).stack == 4
    assert short(**{written: 4}).changed(settings={"stack": 2}).stack == 2
    assert short().changed(settings={changed: 2}).stack == 2
    assert getattr(ExperimentOptions(**{written: 4}), changed) == 4


def test_two_sizes_of_a_stack_are_refused() -> None:
    with pytest.raises(ConfigError, match="'batch' is the old name of 'stack', which has another value"):
        handwritten(stack=2, batch=3)
