"""DiLoCo and its gossip form: their formulas, and training runs."""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import nullcontext
from functools import partial
from itertools import islice
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
import torch

from roleml.simulation import Experiment, run

EXAMPLE = Path(__file__).resolve().parents[2] / "examples" / "diloco"


@pytest.fixture(autouse=True)
def apart(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Make the example's folder importable, and restore the number of torch's threads afterwards."""
    monkeypatch.syspath_prepend(str(EXAMPLE))
    before = torch.get_num_threads()
    yield
    torch.set_num_threads(before)


def experiment(config: str, **options: Any) -> Experiment:
    """Return the experiment of the example with other options for its workers."""
    whole = Experiment.load(EXAMPLE / config).quieter()
    for profile in whole.config["profiles"]:
        profile["roles"]["worker"]["options"].update(options)
    return whole


def metrics(folder: Path) -> list[dict[str, Any]]:
    return [json.loads(line) for line in (folder / "record.jsonl").read_text().splitlines()]


def test_the_outer_step_is_that_of_sgd_with_nesterov_momentum() -> None:
    from diloco import OuterOptimizer

    generator = torch.Generator().manual_seed(0)
    weights = torch.nn.Parameter(torch.randn(5, generator=generator))
    reference = torch.optim.SGD([weights], lr=0.7, momentum=0.9, nesterov=True)
    outer, params, velocity = OuterOptimizer(), {"w": weights.detach().clone()}, {}
    for _ in range(4):
        weights.grad = torch.randn(5, generator=generator)
        params, velocity = outer.step(params, velocity, {"w": weights.grad})
        reference.step()
        torch.testing.assert_close(params["w"], weights.detach())


def test_diloco_is_algorithm_1_of_the_paper(tmp_path: Path) -> None:
    """The losses are compared with those of four workers that are computed here, one after the other."""
    import language

    rounds, steps, lr, momentum = 3, 4, 0.7, 0.5
    run(experiment("config.yaml", rounds=rounds, local_steps=steps, quorum=4), record=tmp_path)
    workers = [language.NextCharacter(seed=0) for _ in range(4)]
    data = [list(islice(language.training_text(i, 4), rounds * steps)) for i in range(1, 5)]
    params = workers[0].get_params()
    velocity = {name: torch.zeros_like(value) for name, value in params.items()}
    expected = []
    for number in range(rounds):
        moved = []
        for worker, batches in zip(workers, data, strict=True):
            worker.set_params(params)
            worker.train(batches[number * steps : (number + 1) * steps])
            moved.append(worker.get_params())
        for name, value in params.items():
            gradient = torch.stack([value - each[name] for each in moved]).mean(dim=0)
            velocity[name] = momentum * velocity[name] + gradient
            params[name] = value - lr * (gradient + momentum * velocity[name])
        workers[0].set_params(params)
        expected.append(workers[0].test(language.test_text())["loss"])
    losses = {each["step"]: each["loss"] for each in metrics(tmp_path)}
    assert [losses[1], losses[2], losses[3]] == pytest.approx(expected, abs=1e-4)


@pytest.mark.parametrize("config", ["config-gossip.yaml", "config.yaml"])
@pytest.mark.first_rows(1)
def test_both_forms_learn(config: str, tmp_path: Path) -> None:
    run(experiment(config, rounds=4, local_steps=15), record=tmp_path)
    losses = {each["step"]: each["loss"] for each in metrics(tmp_path)}
    assert sorted(losses) == [0, 1, 2, 3, 4]
    assert losses[0] > 4.5 > 3.2 > losses[4]


def test_a_worker_that_joins_late_does_not_repeat_its_first_batches() -> None:
    from diloco import DiLoCoWorker

    worker = Mock(rounds=4, local_steps=2, state=(0, {}, {}), members=[None], dataset=lambda: range(7))
    worker.batches = partial(DiLoCoWorker.batches, worker)
    worker.train = lambda _, batches: list(islice(batches, 2))

    def reach_round(done: int) -> nullcontext[None]:
        worker.state = (done, {}, {})
        return nullcontext()

    worker.taking_part = lambda _: reach_round(3)
    worker.all_reduce.side_effect = lambda *_: reach_round(4)
    DiLoCoWorker.run(worker)
    worker.all_reduce.assert_called_once_with([6, 0], worker.next_state)


@pytest.mark.long
def test_workers_may_crash_and_return_while_the_others_train(tmp_path: Path) -> None:
    devices = {"worker[1-4]": {"mean_running_s": 3, "mean_crashed_s": 0.5}}
    run(experiment("config.yaml", rounds=25, local_steps=5).changed(devices=devices), record=tmp_path)
    last = [each["loss"] for each in metrics(tmp_path) if each["step"] == 25]
    assert last
    assert len(set(last)) == 1  # all online workers end with the same model
    assert last[0] < 2.6
