"""A call gives the same result in a simulation and on three sites over RabbitMQ.

The further kinds of task and model run in `make test-long`.
With ROLEML_ALL_TASKS=1, all tasks of `tutorial_tasks.py` run, and not only a sample.
"""

from __future__ import annotations

import importlib
import json
import os
import re
import shutil
import subprocess
import sys
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import asdict
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import torch
from safetensors.torch import load_file
from sklearn.linear_model import LogisticRegression

from roleml import federated
from roleml.core.role.exceptions import HandlerError
from roleml.experiments.short_form.looking.batch_format import adapt_data_to_model
from roleml.experiments.short_form.looking.plan import Plan
from roleml.experiments.short_form.looking.sample_look import format_of_sample
from roleml.federated import on_sites
from roleml.federated.training import experiment_of
from roleml.hub.at_user.reader_format import common_format
from roleml.hub.execution.format_survey import FormatDescriber
from roleml.library.analytics.labels import labels_in
from roleml.library.analytics.terms import add_terms
from roleml.library.recorder.entries import Entry
from roleml.runs.reading.reader import Reader
from roleml.shared.usage import CommandError
from tests.broker.broker import Broker
from tests.broker.fixtures import vhost_on
from tests.federated import personal_algorithms, tutorial_tasks
from tests.federated.chat_models import instructions, write_language_model
from tests.hub.world import World, world_on
from tests.programs import ROOT

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]

SITES = ["north", "south", "east"]
RUNS_ALL = bool(os.environ.get("ROLEML_ALL_TASKS"))
SAMPLE = ["tagging_padded_by_batch"]  # the other tests have a segmentation and an autoencoder
OPTIONS: dict[str, Any] = {"rounds": 2, "validation": 0, "batch_size": 8, "lr": 0.1, "seed": 3}


def write_visits(file: Path, seed: int) -> None:
    file.parent.mkdir(exist_ok=True)
    rows = np.random.default_rng(seed).normal(size=(150, 2))
    file.write_text("dose,ill\n" + "".join(f"{dose:.3f},{dose + noise > 0.5}\n" for dose, noise in rows))


@pytest.fixture(scope="module")
def world(broker_node: Broker, tmp_path_factory: pytest.TempPathFactory) -> Iterator[World]:
    folder = tmp_path_factory.mktemp("sites")
    with vhost_on(broker_node) as vhost, world_on(broker_node, vhost, folder, SITES) as world:
        for name in SITES:
            (folder / f"{name}.task").touch()
            (folder / f"{name}.csv").write_text("age\n" + "".join(f"{age}\n" for age in range(20)))
            write_visits(folder / "visits" / f"{name}.csv", seed=SITES.index(name))
            (folder / "answers").mkdir(exist_ok=True)
            (folder / "answers" / f"{name}.json").write_text(json.dumps(instructions(SITES.index(name))))
            world.configure(
                name,
                data={
                    "answers": f"answers/{name}.json",
                    "scans": f"{name}.task",
                    "visits": f"visits/{name}.csv",
                    "*": f"{name}.csv",
                },
                loader_workers=1 + SITES.index(name),
            )
        world.start_all("hub", *SITES)
        yield world


@pytest.fixture
def mine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Any]:
    """The user's module. It is neither in the working folder, nor anywhere that a site could find it."""
    (tmp_path / "code").mkdir()
    for file in (tutorial_tasks.__file__, Path(__file__).with_name("site_tasks.py")):
        shutil.copy(file, tmp_path / "code")
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path / "code")
    yield importlib.import_module("site_tasks")
    del sys.modules["site_tasks"], sys.modules["tutorial_tasks"]


def give_task(world: World, name: str) -> list[Path]:
    paths = [world.folder / f"{site}.task" for site in SITES]
    for seed, path in enumerate(paths):
        path.write_text(f"{name} {seed}")
    return paths


def at_hub(world: World) -> dict[str, Any]:
    return {"hub": world.urls["alice"], "sign": world.folder / "keys/alice.key", "fleet": {"at_least": 3}}


def assert_same_weights(*runs: Any) -> None:
    first, second = (load_file(run.folder / "model.safetensors") for run in runs)
    torch.testing.assert_close(first, second, rtol=1e-5, atol=1e-6)


@pytest.mark.long
def test_pfedme_takes_its_own_steps_on_sites_as_in_a_simulation(world: World, mine: Any) -> None:
    shutil.copy(ROOT / "examples/baselines/pfedme.py", "site_pfedme.py")
    model = torch.nn.Sequential(torch.nn.Linear(1, 4), torch.nn.Tanh(), torch.nn.Linear(4, 2))
    paths = {site: world.folder / "visits" / f"{site}.csv" for site in SITES}
    algorithm = {"type": "site_pfedme.PFedMe", "options": {"lam": 5.0, "steps": 2}}
    options = {**OPTIONS, "target": "ill", "algorithm": algorithm, "normalize": False, "test": 0}
    real = federated.train(model, "visits", shuffle=False, **options, **at_hub(world))
    simulated = federated.train(model, paths, shuffle=False, **options)
    assert_same_weights(real, simulated)
    for site, path in paths.items():
        folder = re.findall("personal model is in (.+)", world.log(site))[-1]
        personal = federated.load(folder, model).predict_proba(path)
        np.testing.assert_allclose(personal, simulated.for_client(site).predict_proba(path), atol=1e-5)
        assert not np.allclose(personal, simulated.predict_proba(path), atol=1e-3)


@pytest.mark.long
def test_sites_validate_only_in_the_rounds_of_validate_every(world: World, mine: Any) -> None:
    options: dict[str, Any] = {
        "target": "ill",
        "rounds": 5,
        "metric": "loss",
        "validate_every": 2,
        "quiet": True,
    }
    deployed = federated.train("mlp", "visits", **options, **at_hub(world))
    entries = Reader(deployed.folder, keeps_entries=True).read().entries
    assert [entry.step for entry in entries if "clients.val_loss" in entry.values] == [2, 4, 5]
    assert deployed.result["round"] in (1, 3, 4)


@pytest.mark.long
def test_a_failed_handler_on_sites_fails_a_training_unless_it_is_not_strict(world: World, mine: Any) -> None:
    options: dict[str, Any] = {"target": "ill", "architecture": mine.Audited, "quiet": True, **OPTIONS}
    failure = "/auditor.check failed on server/coordinator.round-completed: ZeroDivisionError"
    with pytest.raises(HandlerError) as failed:
        federated.train("mlp", "visits", **options, **at_hub(world))
    assert all(f"{site}: {site}{failure}" in str(failed.value) for site in SITES), failed.value
    tolerant = federated.train("mlp", "visits", strict=False, **options, **at_hub(world))
    warnings = json.loads((tolerant.folder / "outcome.json").read_text())["warnings"]
    assert all(any(text.startswith(site + failure) for text in warnings) for site in SITES), warnings
    del options["architecture"]
    undisturbed = federated.train("mlp", "visits", **options, **at_hub(world))
    assert tolerant.result["clients.test_loss"] == pytest.approx(undisturbed.result["clients.test_loss"])


def tiny_language_model() -> str:
    import tokenizers
    import transformers

    words = tokenizers.Tokenizer(tokenizers.models.WordLevel({str(at): at for at in range(12)}, "1"))
    words.pre_tokenizer = tokenizers.pre_tokenizers.Whitespace()
    transformers.PreTrainedTokenizerFast(tokenizer_object=words, pad_token="0").save_pretrained("bert")
    sizes = {"hidden_size": 8, "num_hidden_layers": 1, "num_attention_heads": 1, "intermediate_size": 8}
    transformers.BertModel(transformers.BertConfig(vocab_size=12, **sizes)).save_pretrained("bert")
    return "bert"


@pytest.mark.long
@pytest.mark.parametrize("name", [*tutorial_tasks.TASKS, "lora"] if RUNS_ALL else SAMPLE)
def test_a_task_gives_the_same_weights_on_sites(world: World, mine: Any, name: str) -> None:
    options = {**OPTIONS, "reader": mine.read}
    if name == "lora":
        paths = give_task(world, "texts")
        options["model"] = tiny_language_model()
    else:
        paths = give_task(world, name)
        options |= getattr(mine, f"{name}__options")
        for part in ("model", "loss"):
            value = options[part] = getattr(mine, f"{name}__{part}")
            if "<locals>" in f"{value!r}{type(value)}" or (name, part) == (
                "compiled_with_a_sigmoid",
                "model",
            ):
                options[part] = f"site_tasks.{name}__{part}"  # as an object, it would be refused
    simulated = federated.train(data=paths, **options)
    real = federated.train(data="scans", **options, **at_hub(world))
    assert_same_weights(simulated, real)
    assert type(real) is federated.Trained
    assert [row["round"] for row in real.metrics] == [1, 2]


@pytest.mark.long
@pytest.mark.filterwarnings("ignore:This DataLoader will create", "ignore:.*use of fork")
@pytest.mark.parametrize(
    ("reader", "steps"), [("Endless", {"local_steps": 3}), ("read_with_workers", {}), ("Finite", {})]
)
def test_random_items_of_workers_and_streams_are_the_same_on_sites(
    world: World, mine: Any, reader: str, steps: dict[str, int]
) -> None:
    options = {**OPTIONS, **steps, "model": mine.pixel_classifier, "reader": getattr(mine, reader)}
    simulated = federated.train(data=give_task(world, "noise"), **options)
    real = federated.train(data="scans", **options, **at_hub(world))
    assert_same_weights(simulated, real)
    assert ("first-items-tested" in [caveat.kind for caveat in real.caveats]) == bool(steps)


@pytest.mark.parametrize(
    "name", tutorial_tasks.TASKS if RUNS_ALL else [*SAMPLE, "segmentation_with_a_void_label"]
)
def test_a_survey_finds_the_format_of_a_simulation(mine: Any, name: str) -> None:
    options = {**OPTIONS, "reader": mine.read, **getattr(mine, f"{name}__options")}
    options |= {part: getattr(mine, f"{name}__{part}") for part in ("model", "loss")}
    for seed, site in enumerate(SITES):
        Path(site).write_text(f"{name} {seed}")
    section = experiment_of(data=SITES, **options).short["federated"]
    simulated = format_of_sample(adapt_data_to_model(Plan(section, Path())))
    describers = {site: FormatDescriber({**section, "source": site}) for site in SITES}
    if "scale" in simulated.module_arguments:
        with pytest.raises(ValueError, match="scale_target"):
            describers["north"].compute_terms()
        return
    labels = labels_in(add_terms([each.compute_terms() for each in describers.values()]))
    surveyed = common_format({site: asdict(each.public_format(labels)) for site, each in describers.items()})
    assert (surveyed.options, surveyed.module_arguments) == (simulated.options, simulated.module_arguments)
    for key in ("task", "classes", "shape"):
        assert surveyed.schema[key] == simulated.schema[key]


#: a program, since Keras keeps its backend for the rest of a process
WITH_FRAMEWORK = """
import numpy as np
from roleml import federated
from {module} import {factory} as build
from samples import points, read

options = dict(model=build(), reader=read, rounds=2, validation=0, batch_size=8)
simulated = federated.train(data={paths}, **options)
real = federated.train(data="scans", **options, **{hub})
x = points(20)[0]
np.testing.assert_allclose(real.predict_proba(x), simulated.predict_proba(x), atol=1e-4)
"""
FRAMEWORKS = [("keras_models", "build"), ("lightning_models", "Classifier")]


@pytest.mark.long
@pytest.mark.parametrize(("module", "factory"), FRAMEWORKS if RUNS_ALL else FRAMEWORKS[:1])
def test_a_model_of_another_framework_predicts_the_same_after_sites(
    world: World, module: str, factory: str, tmp_path: Path
) -> None:
    for name in (module, "samples"):
        shutil.copy(ROOT / f"tests/frameworks/{name}.py", tmp_path)
    paths = list(map(str, give_task(world, "points")))
    hub = json.dumps(at_hub(world), default=str)
    (tmp_path / "call.py").write_text(
        WITH_FRAMEWORK.format(module=module, factory=factory, paths=paths, hub=hub)
    )
    result = subprocess.run(
        [sys.executable, "call.py"], cwd=tmp_path, capture_output=True, text=True, check=False
    )
    assert result.returncode == 0, result.stdout + result.stderr


@pytest.mark.long
def test_a_model_is_trained_continued_and_tested_without_any_sample(
    world: World, mine: Any, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    paths = give_task(world, "autoencoder")
    model = mine.autoencoder__model
    model.register_parameter("large", torch.nn.Parameter(torch.rand(5 << 20), requires_grad=False))  # 20 MiB
    options = {**OPTIONS, "reader": mine.read, "loss": torch.nn.L1Loss()}
    real = federated.train(model, "scans", workers=2, alpha=0.1, **options, **at_hub(world))
    printed = capsys.readouterr().out
    assert "asks the sites for the shape" in printed
    assert "so this run ignores 'workers', 'alpha'" in " ".join(printed.split())
    assert "north used 'scans'" in str(real)
    assert ".count" not in str(real)
    assert not any(b"amqp" in file.read_bytes() for file in real.folder.glob("*.*") if file.suffix != ".html")

    def interrupt(*_: Any) -> None:
        raise KeyboardInterrupt

    with monkeypatch.context() as patch:
        patch.setattr(on_sites, "watch", interrupt)
        with pytest.raises(KeyboardInterrupt):
            federated.train(model, "scans", start_from=real, **options, **at_hub(world))
    number = max(run.number for run in world.client().overview().runs)
    assert f"federated.attach({number}, model, reader=read, loss=loss, hub=URL)" in capsys.readouterr().err
    continued = federated.attach(number, model, loss=options["loss"], hub=world.urls["alice"])
    assert_same_weights(real, federated.train(model, paths, **options))
    assert_same_weights(continued, federated.train(model, paths, start_from=real, **options))

    tested = federated.evaluate(continued, "scans", reader=mine.read, **at_hub(world))
    with torch.no_grad():
        errors = [
            (continued.model(x) - x).abs().mean().item()
            for (x,) in (mine.read(each).tensors for each in paths)
        ]
    assert tested.result["test_loss"] == pytest.approx(sum(errors) / 3, rel=1e-5)
    own = json.loads((world.folder / f"roleml-north/scores/run-{number + 1}.json").read_text())
    assert own["loss"] == pytest.approx(errors[0], rel=1e-5)


@pytest.mark.long
def test_own_loops_and_compressed_updates_work_on_sites(world: World, mine: Any) -> None:
    paths = give_task(world, "segmentation_with_one_channel_and_dice")
    options = {**OPTIONS, "reader": mine.read, "fit": mine.fit, "evaluate": mine.evaluate, "validation": 0.2}
    simulated = federated.train(mine.unet, paths, updates="int8", **options)
    real = federated.train(mine.unet, "scans", updates="int8", **options, **at_hub(world))
    assert_same_weights(simulated, real)
    assert real.result["test_loss"] == pytest.approx(simulated.result["test_loss"], rel=1e-5)
    for samples in (paths[0], mine.read(paths[0])):
        torch.testing.assert_close(real.scores(samples), simulated.scores(paths[0]), rtol=1e-4, atol=1e-5)
    with pytest.raises(CommandError, match=r"(?s)refused.*the run is not signed.*add sign="):
        federated.train(mine.unet, "scans", **options, hub=world.urls["alice"])


def test_statistics_come_from_the_sites(world: World, mine: Any, capsys: pytest.CaptureFixture[str]) -> None:
    statistics = federated.statistics("patients", hub=world.urls["alice"], fleet={"at_least": 3})
    assert statistics.study["columns"]["age"]["all"]["count"] == 60
    assert "north used its local data" in capsys.readouterr().out


@pytest.mark.long
def test_schedules_and_the_round_reach_the_sites(world: World, mine: Any) -> None:
    paths = give_task(world, "autoencoder")
    options = {
        **OPTIONS,
        "model": mine.autoencoder__model,
        "reader": mine.read,
        "fit": mine.fit_more_each_round,
    }
    options |= {"lr": lambda number: 0.1 / (1 + number), "epochs": {0: 2, 1: 1}}
    simulated = federated.train(data=paths, **options)
    assert_same_weights(simulated, federated.train(data="scans", **options, **at_hub(world)))


def test_a_logistic_regression_on_sites_reaches_the_fit_on_all_rows(world: World, mine: Any) -> None:
    random = np.random.default_rng(0)
    x = random.normal(size=(180, 2)).round(3)
    y = (x[:, 0] + random.normal(size=180) > 0.5).astype(int)
    rows = np.column_stack([x, y])[y.argsort()]  # two sites have no ill patients
    with ExitStack() as undo:
        for site, own in zip(SITES, np.split(rows, [30, 90]), strict=True):
            file = world.folder / f"{site}.csv"
            undo.callback(file.write_text, file.read_text())
            np.savetxt(file, own, "%g", ",", header="a,b,ill", comments="")
        options = {"target": "ill", "rounds": 15, "test": 0, "validation": 0, "normalize": False}
        run = federated.train(LogisticRegression(alpha=20), "patients", **options, **at_hub(world))
    right = LogisticRegression(alpha=20).fit(x, y)
    np.testing.assert_allclose(run.model.predict_proba(x), right.predict_proba(x), atol=0.02)


#: the labels of the summary lines that may differ between a simulation and real sites, with the reason
DIFFERENT_LINES = {
    "result": "sites name the part in each score, and add its interval; the values are compared instead",
    "data": "only sites choose among their data sets",
    "cost": "times differ",
    "straggler": "times differ",
    "faster": "only a slow simulation gets this advice",
    "continue": "a submission needs the run's folder, and a simulation only the model's file",
    "compare": "only a simulation suggests further experiments",
}


def lines_by_label(run: Any) -> dict[str, str]:
    text = str(run).replace(os.path.relpath(run.folder), "RUN")
    return dict(re.findall(r"(?m)^(\S.*?)  +(.*)", text))


def test_a_training_has_the_same_summary_on_sites(
    world: World, mine: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    options = {**OPTIONS, "model": "mlp", "target": "ill", "validation": 0.2, "normalize": False}
    simulated = federated.train(
        data=[world.folder / f"visits/{site}.csv" for site in sorted(SITES)], **options
    )
    parsed = Counter[str]()
    parse = Entry.of_json
    monkeypatch.setattr(Entry, "of_json", lambda line: (parsed.update([line]), parse(line))[1])
    real = federated.train(data="visits", **options, **at_hub(world))
    assert set(parsed.values()) == {1}

    here, there = map(lines_by_label, (simulated, real))
    assert here.keys() & there.keys() >= {
        "result",
        "baseline",
        "clients",
        "cost",
        "report",
        "model",
        "predict",
    }
    common = [[line for line in lines.items() if line[0] not in DIFFERENT_LINES] for lines in (here, there)]
    assert common[0] == common[1]
    first, second = (Reader(run.folder).read().result for run in (simulated, real))
    assert first.contributions == second.contributions == dict.fromkeys(SITES, 2)
    assert (first.chosen_round, first.caveats) == (second.chosen_round, second.caveats)
    values = [
        {name: score.value for name, score in each.scores.headline.main.items()} for each in (first, second)
    ]
    assert values[0] == pytest.approx(values[1], rel=1e-5)


@pytest.mark.long
def test_sites_learn_the_same_answers_as_a_simulation(world: World, mine: Any) -> None:
    paths = [world.folder / "answers" / f"{site}.json" for site in sorted(SITES)]
    options = {**OPTIONS, "text": ["instruction", "input"], "target": "output", "lr": 0.01, "test": 0}
    options["model"] = write_language_model(Path("chat").absolute())
    options["algorithm"] = "ditto"
    simulated = federated.train(data=paths, **options)
    real = federated.train(
        data=paths[0], **options, **at_hub(world) | {"fleet": {"at_least": 3, "data": "answers"}}
    )
    assert_same_weights(simulated, real)
    assert real.predict(["w1 w2"]) == simulated.predict(["w1 w2"])
    assert "each site keeps its personal model" in " ".join(str(real).split())
    expected = simulated.for_client("north").predict(["w1 w2"])
    shutil.rmtree("chat")  # a site's owner does not have the submitter's folder
    folder = re.findall("personal model is in (.+)", world.log("north"))[-1]
    personal = federated.load(folder)
    assert personal.predict(["w1 w2"]) == expected
    assert Path(personal.model.name_or_path).is_relative_to(folder)
    assert federated.load(shutil.move(folder, "moved")).predict(["w1 w2"]) == expected


@pytest.mark.parametrize(
    ("algorithm", "further"),
    [
        ({"type": "fedbn", "options": {"local": ["1"]}}, {"updates": "secure-sum"}),
        # the first round is the best
        (
            {"type": "fedbn", "options": {"local": ["1"]}},
            {"test": 0.2, "validation": 0.2, "metric": "loss", "metric_mode": "max"},
        ),
        pytest.param("ditto", {}, marks=pytest.mark.long),
        ("site_algorithms.Declared", {}),
        ("site_algorithms.Undeclared", {"test": 0.2}),
        ("site_algorithms.FineTuned", {"test": 0.2, "optimizer": "adam", "reset_optimizer": True}),
    ],
)
def test_a_personal_model_stays_at_its_site(world: World, mine: Any, algorithm: Any, further: Any) -> None:
    shutil.copy(personal_algorithms.__file__, "site_algorithms.py")
    model = torch.nn.Sequential(torch.nn.Linear(1, 4), torch.nn.Linear(4, 2))
    paths = [world.folder / "visits" / f"{site}.csv" for site in SITES]
    options = {
        **OPTIONS,
        "target": "ill",
        "algorithm": algorithm,
        "normalize": False,
        "test": 0,
        **further,
    }
    real = federated.train(model, "visits", shuffle=False, **options, **at_hub(world))
    assert "each site keeps its personal model" in " ".join(str(real).split())
    if options["validation"]:
        assert real.metrics[0]["clients.val_loss"] > real.metrics[-1]["clients.val_loss"]
        assert real.result["round"] == 0
        options["rounds"] = 1
    simulated = federated.train(model, dict(zip(SITES, paths, strict=True)), shuffle=False, **options)
    if options["test"]:
        assert real.result["clients.test_loss"] == pytest.approx(
            simulated.result["clients.test_loss"], abs=1e-3
        )
    with pytest.raises(ValueError, match="each site keeps its personal model"):
        real.for_client("north")
    for site, path in zip(SITES, paths, strict=True):
        folder = re.findall("personal model is in (.+)", world.log(site))[-1]
        expected = simulated.for_client(site).predict_proba(path)
        np.testing.assert_allclose(federated.load(folder, model).predict_proba(path), expected, atol=1e-3)
