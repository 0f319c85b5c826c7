"""The seed of a run decides everything random in it."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from roleml.experiments.lifecycle import begin_run
from roleml.runs.settings import settings as settings_in
from roleml.simulation import Experiment
from tests.runs.application import DIGITS, simulate

pytestmark = [pytest.mark.one_try("code"), pytest.mark.usefixtures("project")]

DROPOUT = """
import torch
from torch import nn

from roleml.library.models.torch.classification import SimpleTorchXYModel


class Net(SimpleTorchXYModel):
    def build_model(self, lr=0.1):
        module = nn.Sequential(nn.Linear(8, 16), nn.Dropout(0.5), nn.Linear(16, 2))
        return module, torch.optim.SGD(module.parameters(), lr), nn.CrossEntropyLoss()


def data(**which):
    x = torch.randn(80, 8)
    samples = torch.utils.data.TensorDataset(x, (x[:, 0] > 0).long())
    return torch.utils.data.DataLoader(samples, 4, shuffle="client" in which)
"""


def weights(config: str, *arguments: str, **settings: Any) -> bytes:
    """Return the last weights of the server."""
    text = Path(f"{config}.yaml").read_text()
    saved = (
        "serializer: roleml.library.recorder.model_file.write_npz, serializer_mode: binary, "
        "serializer_destination: $run/model.npz"
    )
    Path("saving.yaml").write_text(re.sub(r"\{model: ([\w.]+)", rf"{{model: {{class: \1, {saved}}}", text))
    with np.load(simulate("saving", *arguments, **settings).folder / "model.npz") as arrays:
        return b"".join(each.tobytes() for each in arrays.values())


@pytest.fixture
def dropout(project: Path) -> str:
    Path("dropping.py").write_text(DROPOUT)
    text = DIGITS.replace("mlp", "dropping.Net").replace("digits", "dropping.data")
    Path("dropout.yaml").write_text(text.replace("clients: 1}", "clients: 2}"))
    return "dropout"


def test_the_seed_decides_the_first_weights() -> None:
    one, again, *others = (weights("digits", f"--seed={seed}", rounds=0) for seed in (1, 1, 2, -1, -1))
    assert one == again
    assert len({one, *others}) == 4


def test_the_parts_of_a_dataset_agree_on_a_seed_that_is_written() -> None:
    server = simulate("digits", "--seed=7", "--set=trainer.dataset.seed=0").settings["roles"]["server"]
    seeds = {name: each["constructor_args"]["seed"] for name, each in server["coordinator"]["impl"].items()}
    assert seeds == {"model": 7, "dataset": 0}


@pytest.mark.extra
def test_dropout_and_shuffling_follow_the_seed_also_after_a_resume(dropout: str) -> None:
    resume = ("--checkpoint=saved", "--resume")
    weights(dropout, *resume, rounds=1)
    assert weights(dropout) == weights(dropout, *resume) != weights(dropout, "--seed=1")


@pytest.mark.long
@pytest.mark.extra
@pytest.mark.slow
@pytest.mark.broker
@pytest.mark.cold_starts
def test_processes_and_workers_give_the_weights_of_one_process(
    dropout: str, broker_url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("OMP_NUM_THREADS")
    assert (
        weights(dropout)
        == weights(dropout, "--workers=2")
        == weights(dropout, "--processes", "--broker", broker_url)
    )


@pytest.mark.parametrize(
    ("seed", "higher"), [(-1, -1), ("$r[2, 40, 2, 3]", "$r[3, 41, 2, 3]"), ("$c[1-3,7]", "$c[2-4,8]")]
)
def test_a_repetition_raises_only_the_values_of_seeds(seed: Any, higher: Any) -> None:
    again = Experiment.load("digits.yaml").changed(seed=-1, settings={"trainer.model.seed": seed}).reseeded(1)
    assert again.config["roles"]["client.*"]["trainer"]["impl"]["model"]["constructor_args"]["seed"] == higher
    assert again.seed == -1


def test_the_parts_of_a_dataset_agree_in_each_repetition() -> None:
    written = {"trainer.dataset.seed": 0, "trainer.model.seed": 1}
    again = Experiment.load("digits.yaml").changed(settings=written).reseeded(2)
    with begin_run(again) as run:
        seeds = {each.plain: each.value for each in settings_in(run.settings) if each.path[-1] == "seed"}
    assert seeds == {
        ("coordinator", "dataset", "seed"): 2,
        ("trainer", "dataset", "seed"): 2,
        ("coordinator", "model", "seed"): 2,
        ("trainer", "model", "seed"): 3,
        ("seed",): 2,
    }


def test_a_seed_that_is_written_is_named(capsys: pytest.CaptureFixture[str]) -> None:
    simulate("digits", "--seed=7", "--set=trainer.model.seed=1", rounds=0)
    assert (
        "does not change the seeds that the configuration has: trainer.model.seed\n"
        in capsys.readouterr().err
    )


@pytest.mark.parametrize("name", ["seed", "experiment.seed"])
def test_the_seed_of_the_run_is_a_setting(name: str) -> None:
    assert Experiment.load("digits.yaml").changed(settings={name: 3}).seed == 3
