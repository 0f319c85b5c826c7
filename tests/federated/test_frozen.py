"""Frozen weights that change give the result of a run that sends all weights, or a clear error."""

from __future__ import annotations

import copy
from pathlib import Path
from typing import Any

import pytest
import torch
from safetensors.torch import load_file
from torch import nn

from roleml import federated
from roleml.library.models.torch.frozen import checksum
from roleml.library.trainers.local_training import LocalTrainer

X = torch.randn(96, 4, generator=torch.Generator().manual_seed(1))
Y = X[:, :3].argmax(1)
ADVICE = r"0\.bias, 0\.weight, which had requires_grad=False.*pass the model with requires_grad=True"


def small_net(*, frozen_body: bool) -> nn.Sequential:
    torch.manual_seed(0)
    net = nn.Sequential(nn.Linear(4, 8), nn.Tanh(), nn.Linear(8, 3))
    net[0].requires_grad_(not frozen_body)
    return net


def train(model: nn.Module, **options: Any) -> Any:
    usual = {"clients": 3, "rounds": 3, "validation": 0, "quiet": True}
    return federated.train(model, (X, Y), **(usual | options))


def assert_same_weights(first: nn.Module, second: nn.Module) -> None:
    torch.testing.assert_close(first.state_dict(), second.state_dict(), rtol=0, atol=1e-6)


def run_epoch(model: nn.Module, batches: Any, optimizer: torch.optim.Optimizer) -> None:
    for x, y in batches:
        optimizer.zero_grad()
        nn.functional.cross_entropy(model(x), y).backward()
        optimizer.step()


def count_epoch(model: Any) -> int:
    model.epochs = getattr(model, "epochs", 0) + 1
    return int(model.epochs)


def unfreeze_in_second_epoch(model: Any, batches: Any, optimizer: Any) -> None:
    model[0].requires_grad_(count_epoch(model) >= 2)
    run_epoch(model, batches, optimizer)


def unfreeze_at_some_clients(model: Any, batches: Any, optimizer: Any) -> None:
    has_first_sample = any(bool((x == X[0]).all(1).any() or (x == X[1]).all(1).any()) for x, _ in batches)
    model[0].requires_grad_(count_epoch(model) >= 2 and has_first_sample)
    run_epoch(model, batches, optimizer)


def unfreeze_only_meanwhile(model: Any, batches: Any, optimizer: Any) -> None:
    model[0].requires_grad_(True)
    run_epoch(model, batches, optimizer)
    model[0].requires_grad_(False)


def change_through_data(model: Any, batches: Any, optimizer: Any) -> None:
    model[0].requires_grad_(False)
    run_epoch(model, batches, optimizer)
    if count_epoch(model) >= 2:
        model[0].weight.data.lerp_(model[2].weight.data.mean(), 0.1)


class Averaged(nn.Module):
    """A module that predicts with a moving average of its weights."""

    def __init__(self, *, frozen: bool) -> None:
        super().__init__()
        self.student = small_net(frozen_body=False)
        self.teacher = copy.deepcopy(self.student).requires_grad_(not frozen)

    def forward(self, x: torch.Tensor) -> Any:
        if not self.training:
            return self.teacher(x)
        for mean, weight in zip(self.teacher.parameters(), self.student.parameters(), strict=True):
            mean.data.lerp_(weight.data, 0.2)
        return self.student(x)


@pytest.mark.parametrize(
    ("fit", "options"),
    [
        (unfreeze_in_second_epoch, {}),
        (unfreeze_at_some_clients, {}),
        (unfreeze_only_meanwhile, {}),
        (change_through_data, {}),
        (unfreeze_in_second_epoch, {"algorithm": "fedprox"}),
        (unfreeze_in_second_epoch, {"architecture": "pooled"}),
        (unfreeze_at_some_clients, {"architecture": "local"}),
        (unfreeze_in_second_epoch, {"clients": 4, "per_round": 2, "rounds": 5}),
        (unfreeze_in_second_epoch, {"validation": 0.2, "baselines": True}),
    ],
)
@pytest.mark.first_rows(4)
def test_weights_that_fit_changes_are_merged_as_if_they_had_never_been_frozen(fit: Any, options: Any) -> None:
    late = train(small_net(frozen_body=True), fit=fit, lr=0.3, **options)
    plain = train(small_net(frozen_body=False), fit=fit, lr=0.3, **options)
    assert not torch.equal(plain.model[0].weight, small_net(frozen_body=True)[0].weight)
    assert_same_weights(late.model, plain.model)
    assert late.result.get("baselines") == plain.result.get("baselines")


@pytest.mark.parametrize("options", [{"workers": 2}, {"architecture": "async", "clock": "virtual"}])
@pytest.mark.system
@pytest.mark.first_rows(1)
def test_other_processes_merge_unfrozen_weights(options: Any) -> None:
    late = train(small_net(frozen_body=True), fit=unfreeze_only_meanwhile, lr=0.3, **options)
    plain = train(small_net(frozen_body=False), fit=unfreeze_only_meanwhile, lr=0.3, **options)
    moved = (plain.model[0].weight - small_net(frozen_body=True)[0].weight).norm()
    # the late answers of an asynchronous run count differently for frozen weights
    tolerance = 1e-6 if "workers" in options else 0.5 * moved
    assert (late.model[0].weight - plain.model[0].weight).norm() < tolerance


@pytest.mark.parametrize(
    "options",
    [
        {},
        {"architecture": "gossip"},
        {"architecture": "hierarchy", "clients": 4},
        {"updates": ["secure-sum"]},
    ],
)
@pytest.mark.first_rows(2)
def test_a_moving_average_in_forward_reaches_the_result(options: Any) -> None:
    frozen = train(Averaged(frozen=True), lr=0.3, **options)
    plain = train(Averaged(frozen=False), lr=0.3, **options)
    assert not torch.equal(frozen.model.teacher[0].weight, Averaged(frozen=True).teacher[0].weight)
    assert_same_weights(frozen.model, plain.model)


class Calibrated(nn.Module):
    """A module that takes a frozen offset from its first training batch."""

    def __init__(self, *, frozen: bool) -> None:
        super().__init__()
        self.net = small_net(frozen_body=False)
        self.offset = nn.Parameter(torch.zeros(4), requires_grad=not frozen)

    def forward(self, x: torch.Tensor) -> Any:
        if self.training and not self.offset.any():
            self.offset.data.copy_(x.mean(0))
        return self.net(x - self.offset.detach())


def test_the_trial_finds_a_frozen_weight_that_changes_only_in_the_first_step() -> None:
    frozen = train(Calibrated(frozen=True), architecture="gossip")
    assert frozen.model.offset.any()
    assert_same_weights(frozen.model, train(Calibrated(frozen=False), architecture="gossip").model)


class LateAverage(Averaged):
    """A module whose average stands still in the first round, and in the trial before the run."""

    def __init__(self, *, frozen: bool) -> None:
        super().__init__(frozen=frozen)
        self.register_buffer("steps", torch.zeros(()))

    def forward(self, x: torch.Tensor) -> Any:
        if not self.training:
            return self.teacher(x)
        with torch.no_grad():
            share = 0.2 * (self.steps.add_(1) > 4)
            for mean, weight in zip(self.teacher.parameters(), self.student.parameters(), strict=True):
                mean.add_(share * (weight - mean))
        return self.student(x)


def test_a_stack_merges_frozen_weights_that_begin_to_change_late(monkeypatch: pytest.MonkeyPatch) -> None:
    options = {"lr": 0.3, "batch_size": 8}
    plain = train(LateAverage(frozen=False), **options)
    monkeypatch.delattr(LocalTrainer, "run_epoch")  # no client may train by itself
    stacked = train(LateAverage(frozen=True), stack=3, **options)
    assert not torch.equal(plain.model.teacher[0].weight, LateAverage(frozen=True).teacher[0].weight)
    assert_same_weights(stacked.model, plain.model)


@pytest.mark.parametrize("options", [{"architecture": "gossip"}, {"algorithm": "scaffold"}])
@pytest.mark.first_rows(1)
def test_a_frozen_embedding_with_max_norm_trains_like_one_with_short_rows(options: Any) -> None:
    rows = 3 * torch.randn(50, 4, generator=torch.Generator().manual_seed(2))
    words = torch.arange(96)[:, None] % 50

    def trained_head(embedding: nn.Module) -> Any:
        module = nn.Sequential(embedding, nn.Flatten(), small_net(frozen_body=False))
        return federated.train(module, (words, Y), clients=3, rounds=2, quiet=True, **options).model[2]

    shortening = trained_head(nn.Embedding.from_pretrained(rows, max_norm=1.0))
    assert_same_weights(shortening, trained_head(nn.Embedding.from_pretrained(rows.renorm(2, 0, 1.0))))


def test_a_moving_average_is_refused_with_noise() -> None:
    with pytest.raises(ValueError, match=r"teacher\.0\.bias.*a run with noise cannot merge"):
        train(Averaged(frozen=True), epsilon=8)


@pytest.mark.parametrize(
    ("options", "obstacle"),
    [
        ({"architecture": "gossip"}, "gossip"),
        ({"architecture": "hierarchy", "clients": 4}, "hierarchy"),
        ({"updates": ["secure-sum"]}, "'secure-sum'"),
        ({"updates": ["delta", {"clip": {"norm": 1.0}}]}, "'clip'"),
        ({"epsilon": 8}, "noise"),
        ({"algorithm": "median"}, "merger other than the mean"),
        ({"algorithm": "scaffold"}, "'scaffold'"),
        ({"algorithm": "fednova"}, "'fednova'"),
        ({"algorithm": "ditto"}, "'ditto'"),
    ],
)
def test_a_run_that_cannot_merge_unfrozen_weights_names_them(options: Any, obstacle: str) -> None:
    with pytest.raises(Exception, match=ADVICE) as caught:
        train(small_net(frozen_body=True), fit=unfreeze_in_second_epoch, **options)
    assert obstacle in str(caught.value)


@pytest.mark.parametrize("algorithm", ["fednova", "scaffold", "ditto"])
@pytest.mark.first_rows(1)
def test_weights_that_fit_freezes_still_count_as_trained(algorithm: str) -> None:
    def plain_fit(model: Any, batches: Any, optimizer: Any) -> None:
        run_epoch(model, batches, optimizer)

    frozen_between = train(small_net(frozen_body=False), fit=unfreeze_only_meanwhile, algorithm=algorithm)
    plain = train(small_net(frozen_body=False), fit=plain_fit, algorithm=algorithm)
    assert_same_weights(frozen_between.model, plain.model)


def test_compression_says_that_it_leaves_out_unfrozen_weights(caplog: pytest.LogCaptureFixture) -> None:
    late = train(small_net(frozen_body=True), fit=unfreeze_in_second_epoch, updates=["delta", "half"])
    plain = train(small_net(frozen_body=False), fit=unfreeze_in_second_epoch)
    torch.testing.assert_close(late.model.state_dict(), plain.model.state_dict(), rtol=0, atol=1e-4)
    assert "averaged without compression" in caplog.text


def test_only_the_weights_that_change_are_saved_and_they_are_loaded_again(tmp_path: Path) -> None:
    run = train(small_net(frozen_body=True), fit=change_through_data, output=tmp_path / "run")
    assert set(load_file(run.folder / "model.safetensors")) == {"0.weight", "2.weight", "2.bias"}
    assert_same_weights(federated.load(run.folder, small_net(frozen_body=True)).model, run.model)


def test_a_best_model_from_before_the_change_has_the_first_values() -> None:
    def spoil_in_second_epoch(model: Any, batches: Any, optimizer: Any) -> None:
        run_epoch(model, batches, optimizer)
        if count_epoch(model) == 2:
            model[0].weight.data.zero_()
            model[2].bias.data[0] = 50

    options = {"lr": 0.5, "rounds": 2, "validation": 0.3, "metric": "loss"}
    run = train(small_net(frozen_body=True), fit=spoil_in_second_epoch, **options)
    assert run.result["round"] == 0
    assert torch.equal(run.model[0].weight, small_net(frozen_body=True)[0].weight)


def unfreeze_with_own_rate(model: Any, batches: Any, optimizer: Any) -> None:
    run_epoch(model, batches, optimizer)
    if len(optimizer.param_groups) == 1:
        optimizer.add_param_group({"params": model[0].requires_grad_(True).parameters(), "lr": 0.01})


def test_a_continued_run_has_the_parameter_groups_that_fit_has_added(tmp_path: Path) -> None:
    options = {"fit": unfreeze_with_own_rate, "optimizer": "adam", "lr": 0.05}
    train(small_net(frozen_body=True), rounds=2, checkpoint=tmp_path / "saved", **options)
    continued = train(
        small_net(frozen_body=True), rounds=4, checkpoint=tmp_path / "saved", resume=True, **options
    )
    assert not torch.equal(continued.model[0].weight, small_net(frozen_body=True)[0].weight)
    assert_same_weights(continued.model, train(small_net(frozen_body=True), rounds=4, **options).model)


def test_baselines_begin_without_the_parameter_groups_that_fit_has_added() -> None:
    run = train(small_net(frozen_body=True), fit=unfreeze_with_own_rate, validation=0.2, baselines=True)
    assert run.result["baselines"]


def test_a_continued_run_trains_the_unfrozen_weights_on(tmp_path: Path) -> None:
    options = {"fit": unfreeze_only_meanwhile, "optimizer": "adam", "lr": 0.05}
    train(small_net(frozen_body=True), rounds=2, checkpoint=tmp_path / "saved", **options)
    continued = train(
        small_net(frozen_body=True), rounds=4, checkpoint=tmp_path / "saved", resume=True, **options
    )
    assert_same_weights(continued.model, train(small_net(frozen_body=False), rounds=4, **options).model)


@pytest.mark.parametrize("dtype", [torch.float32, torch.bfloat16, torch.int8])
@pytest.mark.parametrize("position", [0, 4500, 9000])
def test_the_checksum_notices_one_changed_number(dtype: torch.dtype, position: int) -> None:
    weight = torch.ones(9002, dtype=dtype)[1:]
    before = checksum(weight)
    assert checksum(weight.clone()) == before
    weight[position] = 2
    assert checksum(weight) != before


@pytest.mark.parametrize(
    "view",
    [X[:1, 1], X[3, 2], X[:0], X.T, X[0].expand(2, 4), X.cfloat().mul(1j).conj(), X.cfloat().conj().imag],
    ids=["one of a column", "number", "empty", "transposed", "expanded", "conjugate", "negated"],
)
def test_the_checksum_of_a_view_is_that_of_its_values(view: torch.Tensor) -> None:
    assert checksum(view) == checksum(torch.empty(view.shape, dtype=view.dtype).copy_(view))


def three_layers(*frozen: int, seed: int) -> nn.Sequential:
    """Return a module whose first layer is always the same, like a pretrained one."""
    torch.manual_seed(0)
    first = nn.Linear(4, 8)
    torch.manual_seed(seed)
    net = nn.Sequential(first, nn.Linear(8, 8), nn.Linear(8, 3))
    for layer in frozen:
        net[layer].requires_grad_(False)
    return net


@pytest.mark.parametrize("frozen_at_first", [(), (0,)])
def test_frozen_weights_of_start_from_are_loaded_from_the_file(frozen_at_first: tuple[int, ...]) -> None:
    train(three_layers(*frozen_at_first, seed=1), output="first")
    second = train(three_layers(0, 1, seed=2), start_from="first", output="second")
    loaded = federated.load("second", three_layers(0, 1, seed=3))
    assert_same_weights(loaded.model, second.model)

    other_body = three_layers(0, 1, seed=3)
    other_body[0].weight.neg_()
    if frozen_at_first:  # no file has this layer
        with pytest.raises(ValueError, match="other outputs than the trained one"):
            federated.load("second", other_body)
    else:
        assert_same_weights(federated.load("second", other_body).model, second.model)
        assert_same_weights(federated.load("second", three_layers(seed=4)).model, second.model)
