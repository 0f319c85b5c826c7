"""Algorithms that see batches: `local.batches()` and `batch_term`, with their guards."""

from __future__ import annotations

import copy
import itertools
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
import torch
from torch import nn
from torch.nn.functional import cross_entropy
from torch.nn.modules.module import register_module_forward_hook
from torch.utils.data import DataLoader, IterableDataset, TensorDataset

import roleml.essentials as rml
from roleml import federated
from roleml.library.algorithms import Algorithm, LocalTraining, name_of
from roleml.library.data import read
from roleml.library.floors import FLOORS, Floors, impose
from roleml.library.models.torch.wrapped import ModuleModel
from roleml.library.trainers.epoch import EpochTrainer
from roleml.library.trainers.local_training import LocalTrainer, Request
from roleml.library.trainers.records import RecordTrainer
from roleml.library.updates.pipeline import Pipeline
from roleml.shared.running_passes import all_passes, public_passes
from roleml.shared.training_time import training_pace
from tests.library.trainers.test_requests import PRIVATE, Start, start

__all__ = ["start"]

X = torch.randn(40, 3, generator=torch.Generator().manual_seed(0))
Y = (X[:, 0] > 0).long()
ROWS = TensorDataset(X[:10], Y[:10])


@pytest.fixture(autouse=True)
def _folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def network(*middle: nn.Module) -> nn.Module:
    with torch.random.fork_rng(devices=[]):
        torch.manual_seed(0)
        return nn.Sequential(nn.Linear(3, 4), *middle, nn.Linear(4, 2))


def model(*middle: nn.Module, **options: Any) -> ModuleModel:
    return ModuleModel(module=network(*middle), shape=[3], outputs=2, lr=0.5, **options)


class PlainSteps(Algorithm):
    def train(self, local: LocalTraining, state: Any) -> Any:
        for _ in range(local.epochs):
            for x, y in local.batches():
                local.model.optimizer.zero_grad()
                local.model.criterion(local.model.module(x), y).backward()
                local.model.optimizer.step()
        return local.weights(), None


class Scripted(Algorithm):
    """An algorithm whose `train` is a test's function. It declares all that might open a shortcut."""

    trains_as_usual = keeps_only_copies = names_its_tensors = True
    script: Callable[[LocalTraining], Any]

    def train(self, local: LocalTraining, state: Any) -> Any:
        answer = type(self).script(local)
        return local.weights(), answer


SCRIPTED = {"type": name_of(Scripted), "options": {}}
Run = Callable[..., Any]


@pytest.fixture
def run(start: Start, monkeypatch: pytest.MonkeyPatch) -> Run:
    """A function that lets a trainer answer one request with a script, and returns the answer."""

    def answer(script: Any, role: Any = None, *, own: Any = None, data: Any = None, **args: Any) -> Any:
        monkeypatch.setattr(Scripted, "script", script, raising=False)
        client = start(
            role or EpochTrainer([Scripted]), model=own or model(), dataset=data or DataLoader(ROWS, 4)
        )
        return client.ask("train2", algorithm=SCRIPTED, **args)

    return answer


@pytest.mark.parametrize("length", [{"epochs": 2}, {"local_steps": 3}], ids=str)
def test_own_steps_equal_the_usual_ones_with_dropout_shuffling_and_a_schedule(length: Any) -> None:
    options = {"clients": 2, "rounds": 3, "batch_size": 6, "lr": [0.3, 0.2, 0.1], "metric": "loss", **length}
    own, usual = (
        federated.train(network(nn.Dropout()), (X.double().numpy(), Y.numpy()), algorithm=each, **options)
        for each in (PlainSteps, "fedavg")
    )
    torch.testing.assert_close(own.model.state_dict(), usual.model.state_dict())
    assert [each["total_samples"] for each in own.metrics] == [
        each["total_samples"] for each in usual.metrics
    ]


def test_stacks_leave_own_steps_alone() -> None:
    with pytest.raises(ValueError, match="PlainSteps trains in its own way"):
        federated.train(network(), (X, Y), clients=2, rounds=1, algorithm=PlainSteps, stack=2)


def test_only_the_batches_that_were_read_for_training_count_as_samples(run: Run) -> None:
    def script(local: LocalTraining) -> None:
        assert sum(len(y) for _, y in local.batches(measuring=True)) == 10
        assert not local.model.module.training
        next(local.batches())
        assert local.model.module.training
        assert [(each.activity, each.batch) for each in all_passes()] == [("training", 0)]

    answer = run(script)
    assert (answer["data_size"], answer["trained_samples"]) == (10, 4)
    assert not all_passes()


def test_each_pass_shows_its_progress_and_is_charged_to_the_simulated_device(start: Start) -> None:
    shown, charged = [], []

    class Watching(Algorithm):
        def train(self, local: LocalTraining, state: Any) -> Any:
            for measuring in (True, False):
                shown.extend(all_passes()[0][1:4] for _ in local.batches(measuring=measuring))
            return local.weights(), None

    role = start(EpochTrainer(), model=model()).role
    data = read((X, Y), test=0, validation=0, batch_size=20).batches()
    request = Request(role.id, algorithm={"type": name_of(Watching), "options": {}})
    token = training_pace.set(lambda samples, _: charged.append(samples))
    try:
        LocalTrainer(role, [Watching]).answer(model(), data, request)
    finally:
        training_pace.reset(token)
    assert shown == [("testing", 1, 2), ("testing", 2, 2), ("training", 1, 2), ("training", 2, 2)]
    assert sum(charged) == 80


def test_a_cancelled_task_gets_no_further_batch(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    seen = []

    def check_cancelled() -> None:
        if seen:
            raise rml.TaskCancelledError("cancelled by the test")

    monkeypatch.setattr("roleml.library.trainers.own_steps.check_cancelled", check_cancelled)
    with pytest.raises(rml.RoleInteractionError, match="cancelled by the test"):
        run(lambda local: [seen.append(batch) for batch in local.batches()])
    assert len(seen) == 1


class EndlessRows(IterableDataset[Any]):
    def __iter__(self) -> Any:
        return itertools.cycle(zip(X, Y, strict=True))


def test_a_measurement_of_an_endless_stream_is_rejected(monkeypatch: pytest.MonkeyPatch) -> None:
    def script(local: LocalTraining) -> None:
        next(local.batches(measuring=True))

    monkeypatch.setattr(Scripted, "script", script, raising=False)
    with pytest.raises(rml.HandlerError, match="'local_steps' keeps a place in a stream"):
        federated.train(network(), [EndlessRows()], test=ROWS, rounds=1, local_steps=2, algorithm=Scripted)


def test_two_passes_at_a_time_are_an_error(run: Run) -> None:
    with pytest.raises(rml.HandlerError, match="read one pass at a time"):
        run(lambda local: list(zip(local.batches(), local.batches(), strict=True)))


@pytest.mark.parametrize(
    "option", [{"max_grad_norm": 1.0}, {"accumulate": 2}, {"precision": "bf16"}, {"fit": lambda *_: 0.0}]
)
def test_an_option_of_the_usual_loop_is_rejected_with_own_steps(run: Run, option: Any) -> None:
    with pytest.raises(rml.HandlerError, match=f"'{next(iter(option))}' has no effect with Scripted"):
        run(lambda local: len(list(local.batches())), own=model(**option))


def test_an_algorithm_that_ignores_the_epochs_gets_a_warning(run: Run, caplog: Any) -> None:
    run(lambda local: len(list(local.batches())), num_epochs=3)
    assert "has trained for 1 of the round's 3 epochs" in caplog.text


def test_the_learning_rate_is_that_of_the_round(run: Run) -> None:
    answer = run(lambda local: [local.lr, *(local.lr for _ in local.batches()), local.lr], lr=0.25)
    assert answer["state"] == [0.25] * 5


def squared_own_logit(batch: Any, outputs: torch.Tensor) -> torch.Tensor:
    x, y = batch
    return (outputs.gather(1, y[:, None]) * x[:, :1]).square().mean()


@pytest.mark.parametrize("group", [1, 3])
def test_a_batch_term_is_part_of_the_loss_that_is_accumulated_and_clipped(run: Run, group: int) -> None:
    own = model(accumulate=group, max_grad_norm=0.4)
    plain = copy.deepcopy(own.module)
    answer = run(lambda local: local.train(batch_term=squared_own_logit), own=own)
    optimizer = torch.optim.SGD(plain.parameters(), lr=0.5)
    total = 0.0
    for number, (x, y) in enumerate(DataLoader(ROWS, 4), 1):
        loss = cross_entropy(plain(x), y)
        total += loss.item() * len(y)
        ((loss + squared_own_logit((x, y), plain(x))) / group).backward()
        if number % group == 0:
            nn.utils.clip_grad_norm_(plain.parameters(), 0.4)
            optimizer.step()
            optimizer.zero_grad()
    torch.testing.assert_close(answer["update"], dict(plain.state_dict()))
    assert answer["metrics"]["loss"] == pytest.approx(total / 10)


def test_a_batch_term_gets_a_single_sample_joined_with_the_batch_before(run: Run) -> None:
    sizes = []

    def term(batch: Any, outputs: torch.Tensor) -> int:
        sizes.append([len(each) for each in (*batch, outputs)])
        return 0

    run(lambda local: local.train(batch_term=term), own=model(nn.BatchNorm1d(4)), data=DataLoader(ROWS, 9))
    assert sizes == [[9] * 3, [10] * 3]


class TwoInputs(nn.Module):
    def __init__(self) -> None:
        super().__init__()
        self.layers = network()

    def forward(self, first: torch.Tensor, second: torch.Tensor) -> Any:
        return self.layers(first + second)


def test_batches_with_named_fields_keep_their_form(monkeypatch: pytest.MonkeyPatch) -> None:
    keys = set()

    def term(batch: Any, outputs: torch.Tensor) -> int:
        keys.add(("term", *batch, len(outputs) == len(batch["label"])))
        return 0

    def script(local: LocalTraining) -> None:
        keys.update(("batches", *batch) for batch in local.batches())
        local.train(batch_term=term)

    monkeypatch.setattr(Scripted, "script", script, raising=False)
    rows = [{"first": x, "second": x, "label": y} for x, y in zip(X, Y, strict=True)]
    federated.train(TwoInputs(), DataLoader(rows, 8), clients=2, rounds=1, algorithm=Scripted)
    assert keys == {("batches", "first", "second", "label"), ("term", "first", "second", "label", True)}


@pytest.mark.parametrize(
    ("term", "options", "reason"),
    [
        (squared_own_logit, {"fit": lambda *_: 0.0}, "needs RoleML's training loop"),
        (lambda _, outputs: outputs, {}, r"'batch_term' returned the shape \(4, 2\)"),
        (lambda _, outputs: outputs.detach().sum(), {}, "'batch_term' returned a constant"),
    ],
)
def test_a_batch_term_without_effect_is_an_error(run: Run, term: Any, options: Any, reason: str) -> None:
    with pytest.raises(rml.HandlerError, match=reason):
        run(lambda local: local.train(batch_term=term), own=model(**options))


def with_hook(local: LocalTraining, handle: Any) -> None:
    with handle:
        local.train()


@pytest.mark.check
@pytest.mark.parametrize(
    "script",
    [
        lambda local, see: see(next(local.batches())),
        lambda local, see: see(next(local.batches(measuring=True))),
        lambda local, see: local.train(batch_term=see),
        lambda local, see: local.train(loss_term=see, keep_graph=True),
        lambda local, see: with_hook(local, local.model.module[0].register_forward_hook(see)),
        lambda local, see: with_hook(local, local.model.module[0].register_forward_pre_hook(see)),
        lambda local, see: with_hook(local, local.model.criterion.register_forward_hook(see)),
        lambda local, see: with_hook(local, register_module_forward_hook(see)),
    ],
    ids=["batches", "measuring", "batch_term", "keep_graph", "outputs", "inputs", "loss", "global hook"],
)
def test_record_level_dp_raises_before_an_algorithm_sees_anything(run: Run, script: Any) -> None:
    seen = []
    role = RecordTrainer(1, epochs=1, algorithms=[Scripted])
    with pytest.raises(rml.CallerError, match="gets neither batches nor the outputs"):
        run(lambda local: script(local, lambda *values: seen.append(values)), role)
    assert not seen
    assert role.accountant.epsilon == 0


@pytest.mark.check
def test_record_level_dp_also_rejects_a_hook_that_a_rejected_round_has_left(
    start: Start, monkeypatch: pytest.MonkeyPatch
) -> None:
    seen: list[Any] = []
    handles: list[Any] = []

    def script(local: LocalTraining) -> None:
        if not handles:
            handles.append(local.model.module.register_forward_hook(lambda *values: seen.append(values)))
        local.train()

    monkeypatch.setattr(Scripted, "script", script, raising=False)
    role = RecordTrainer(1, epochs=1, algorithms=[Scripted])
    client = start(role, model=model(), dataset=DataLoader(ROWS, 4))
    for _ in range(2):
        with pytest.raises(rml.CallerError, match="gets neither batches nor the outputs"):
            client.ask("train2", algorithm=SCRIPTED)
    handles[0].remove()
    assert client.ask("train2", algorithm=SCRIPTED)["epsilon_of_records"] > 0
    assert not seen


def test_record_level_dp_allows_the_models_own_hooks(run: Run) -> None:
    own = model()
    own.module[0].register_forward_hook(lambda *_: None)
    answer = run(lambda local: local.train(), RecordTrainer(1, epochs=1, algorithms=[Scripted]), own=own)
    assert answer["epsilon_of_records"] > 0


@pytest.mark.check
def test_client_level_dp_sends_only_the_update_of_own_steps(run: Run) -> None:
    def script(local: LocalTraining) -> None:
        local.metrics["loss"] = float(next(local.batches())[0].sum())
        assert not public_passes(local.client.actor_name)

    own = model()
    answer = run(script, own=own, updates=Pipeline(PRIVATE).request(), update=own.get_params())
    assert answer.keys() == {"update", "algorithm", "data_size"}
    assert answer["data_size"] == 1


@pytest.mark.check
@pytest.mark.parametrize(
    "script",
    [
        lambda local, see: see(next(local.batches())),
        lambda local, see: see(next(local.batches(measuring=True))),
        lambda local, see: local.train(batch_term=lambda batch, _: see(batch) or 0),
    ],
    ids=["batches", "measuring", "batch_term"],
)
def test_under_min_count_each_way_to_see_batches_forbids_a_state(
    run: Run, script: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def send_a_row(local: LocalTraining) -> Any:
        seen: list[Any] = []
        script(local, seen.append)
        return seen[0][0][0]

    def send_a_constant(local: LocalTraining) -> Any:
        local.train()
        return 7

    monkeypatch.setenv(FLOORS, "")
    impose(Floors(active=True, min_count=5, least_rows=5), tmp_path / "floors.json")
    data = read((X, Y), test=0, validation=0, batch_size=8).batches()
    assert run(send_a_constant, data=data)["state"] == 7
    with pytest.raises(rml.CallerError, match="'min_count' cannot check the values"):
        run(send_a_row, data=data)


@pytest.mark.check
def test_under_min_count_batches_have_only_allowed_rows_and_nothing_else_is_sent(
    run: Run, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv(FLOORS, "")
    impose(Floors(active=True, min_count=5, least_rows=5), tmp_path / "floors.json")
    labels = torch.tensor([0] * 9 + [1] * 9 + [2] * 2)
    seen: list[list[list[int]]] = [[], [], []]

    def script(local: LocalTraining) -> Any:
        seen[0] += [y.tolist() for _, y in local.batches()]
        seen[1] += [y.tolist() for _, y in local.batches(measuring=True)]
        local.train(batch_term=lambda batch, _: seen[2].append(batch[1].tolist()) or 0)
        return seen

    data = read((X[:20], labels), test=0, validation=0, batch_size=8, shuffle=False).batches()
    with pytest.raises(rml.CallerError, match="'min_count' cannot check the values"):
        run(script, data=data)
    assert seen == [[[0] * 8, [0] + [1] * 9]] * 3
