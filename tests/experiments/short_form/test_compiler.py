"""The compiler's description, the options of its errors, and names that look like templates."""

from __future__ import annotations

import ast
import dataclasses
import json
import re
from pathlib import Path

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

from roleml import federated
from roleml.cli.main import main
from roleml.core.builders.errors import ConfigError
from roleml.core.role.exceptions import HandlerError
from roleml.experiments.experiment import Experiment
from roleml.experiments.short_form.compiling.description import Description
from roleml.experiments.validation import validate
from roleml.library.conductor.helpers import apply_templates, detect_templates, escaped, unescaped, varies
from roleml.runs.run import Run
from tests.imports import ROOT

pytestmark = pytest.mark.usefixtures("in_folder")


@pytest.fixture
def in_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    table("t.csv")


def table(name, target="y", classes=("no", "yes")):
    numbers = np.random.default_rng(0).normal(size=(80, 2))
    rows = (f"{a:.3f},{b:.3f},{classes[int(a > b)]}\n" for a, b in numbers)
    Path(name).write_text(f"a,b,{target}\n" + "".join(rows))


def experiment(changes=None, **options):
    section = {"model": "mlp", "data": "t.csv", "clients": 2, "rounds": 1, **options}
    return Experiment(Path("study.yaml").absolute(), {"federated": section, **(changes or {})})


@pytest.mark.parametrize(
    "options", [{}, {"model": "trees"}, {"algorithm": "fedadam", "updates": "small", "metric": "f1"}]
)
@pytest.mark.parametrize("seed", [0, 5])
@pytest.mark.each_value
def test_the_description_says_what_the_configuration_does(options, seed):
    compiled = experiment(seed=seed, **options).with_run_seed()
    read = Description.of_handwritten(compiled.config)
    assert (compiled.description.model, compiled.description.method) == (read.model, read.method)
    assert compiled.description.data == read.data


def test_the_description_follows_changed_roles():
    model = {"constructor_args": {"hidden": [3]}}
    server = {"coordinator": {"options": {"rounds": 7}, "impl": {"model": model}}}
    found = experiment({"roles": {"server": server}}).description
    assert (found.method.rounds, found.model.element["constructor_args"]["hidden"]) == (7, [3])


@pytest.mark.parametrize(
    ("option", "value"), [("per_round", 9), ("algorithm", "fedavgg"), ("script_args", ["x"]), ("delta", 0.1)]
)
def test_an_error_stands_at_its_option(option, value):
    with pytest.raises(ConfigError, match=f"^federated.{option}: "):
        validate(experiment(**{option: value}))


def test_errors_that_begin_with_an_option_carry_it():
    wrong = []
    for folder in ("library", "experiments"):
        for file in (ROOT / "roleml" / folder).rglob("*.py"):
            for node in ast.walk(ast.parse(file.read_text(encoding="utf-8"))):
                if isinstance(node, ast.Call) and getattr(node.func, "id", "") in ("ValueError", "TypeError"):
                    text = node.args[0] if node.args else None
                    first = text.values[0] if isinstance(text, ast.JoinedStr) else text
                    if isinstance(first, ast.Constant) and re.match(r"'\w+' ", first.value):
                        wrong.append(f"{file}:{node.lineno}")
    assert not wrong, "raise option_error instead"


@given(st.lists(st.sampled_from([*"$@~^[]ctr1-,/", "$c[0-1]", "$t[$]", "$t["]), max_size=7).map("".join))
def test_an_escaped_name_expands_to_itself(name):
    written = escaped({"names": [name]})
    assert apply_templates(written, detect_templates(written)) == unescaped(written) == {"names": [name]}
    assert not varies(written)


@pytest.mark.parametrize("model", ["mlp", "trees"])
@pytest.mark.first_rows(1)
def test_names_that_look_like_templates_are_used_as_they_are(model):
    table("t$c[0-1].csv", "@[kg]", ("$[1]", "~[x]"))
    options = {"clients": 2, "rounds": 2, "quiet": True}
    plain = federated.train(model, "t.csv", target="y", **options)
    odd = federated.train(model, "t$c[0-1].csv", target="@[kg]", output="try$c[0-1]", **options)
    assert odd.result == plain.result
    assert set(federated.load("try$c[0-1]").predict("t$c[0-1].csv")) <= {"$[1]", "~[x]"}
    assert Run.read(odd.folder).settings["data_checksum"]

    assert main(["simulate", "try$c[0-1]/config.yaml", "-o", "again$e[1-3]"]) == 0
    assert json.loads(Path("again$e[1-3]/outcome.json").read_text())["result"]["test_loss"] == pytest.approx(
        plain.result["test_loss"]
    )
    assert list(federated.load("again$e[1-3]").classes) == list(odd.classes)


@pytest.mark.parametrize("model", ["mlp", "trees"])
@pytest.mark.first_rows(1)
def test_names_in_the_data_are_not_paths_in_the_run(model):
    table("odd.csv", "$run/y", ("$run/no", "$run/yes"))
    options = {"clients": 2, "rounds": 1, "quiet": True}
    plain = federated.train(model, "t.csv", target="y", **options)
    odd = federated.train(model, "odd.csv", target="$run/y", classes=["$run/no", "$run/yes"], **options)
    assert odd.result == plain.result
    assert list(federated.load(odd.folder).classes) == ["$run/no", "$run/yes"]


def test_a_script_gets_paths_in_the_run_only_as_its_arguments():
    table("odd.csv", "$run/y")
    Path("train.py").touch()
    found = experiment(data="odd.csv", target="$run/y", script="train.py", script_args=["$run/out"])
    given = found.config["roles"]["client.*"]["trainer"]["impl"]["model"]["constructor_args"]
    assert (given["arguments"], given["data"]["target"]) == (["$run/out"], "$t[$]run/y")


@pytest.mark.parametrize(
    ("options", "error"),
    [
        ({"target": "a", "scores": ["auc"]}, "'scores' has 'auc'; for a regression, choose from mae"),
        ({"target": "a", "metric": "f1"}, "'metric' is 'f1'; for a regression"),
        ({"target": "y", "scores": ["mae"]}, "'scores' has 'mae'; for a classification"),
    ],
)
def test_a_score_of_another_task_is_refused(options, error):
    with pytest.raises(ConfigError, match=error):
        federated.train("mlp", "t.csv", quiet=True, **options)


def test_a_start_from_a_failed_run_gets_a_warning(monkeypatch, capsys):
    options = {"clients": 2, "rounds": 1}
    with monkeypatch.context() as patched:
        patched.setattr("roleml.library.rounds.sums.partial_sum.PartialSum.next_model", lambda *_: 1 / 0)
        with pytest.raises(HandlerError):
            federated.train("mlp", "t.csv", output="first", quiet=True, **options)
    federated.train("mlp", "t.csv", start_from="first", **options)
    assert "the run of 'start_from' is not complete, but failed" in capsys.readouterr().out


def test_the_log_of_an_actor_is_in_a_folder_with_a_dollar_sign():
    changes = {"experiment": {"actor": {"log_file_path": "$run/logs"}}}
    Path("study.yaml").write_text(json.dumps(experiment(changes).short))
    assert main(["simulate", "study.yaml", "-o", "for$seed"]) == 0
    assert list(Path("for$seed/logs").glob("server-*.log"))


def test_an_experiment_keeps_the_options_that_it_was_made_with():
    config, made = {"federated": {"model": "mlp", "data": "t.csv", "clients": 2}}, []
    for config["federated"]["rounds"] in (1, 2):
        made.append(Experiment(Path("study.yaml").absolute(), config))
    assert [each.description.method.rounds for each in made] == [1, 2]


def test_a_subclass_with_further_fields_can_be_changed():
    @dataclasses.dataclass(frozen=True)
    class Noted(Experiment):
        note: str = ""

    changed = Noted(Path("study.yaml"), experiment().config, note="first").changed(seed=2)
    assert (changed.seed, changed.note, changed.needs_validation) == (2, "first", False)
