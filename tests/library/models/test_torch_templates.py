from __future__ import annotations

import inspect
from pathlib import Path
from typing import Any

import pytest
import torch
from safetensors.torch import load_file
from torch import nn, optim

from roleml.core.builders.arguments import check_arguments
from roleml.core.builders.element import load_element_impl_spec
from roleml.core.builders.errors import ConfigError, Problems
from roleml.library.models import bases
from roleml.library.models.torch.base import SimpleTorchModel
from roleml.library.models.torch.classification import SimpleTorchXYModel
from roleml.library.models.torch.compute_gradients import (
    default_xy_compute_gradients_impl,
    retrieve_gradients,
)
from roleml.library.models.torch.devices import check_devices, choose_device


class TwoLayers(SimpleTorchXYModel):
    def build_model(self, lr: float = 0.1, momentum: float = 0.0) -> Any:
        module = nn.Sequential(nn.Conv2d(1, 2, 3), nn.BatchNorm2d(2), nn.Flatten(), nn.Linear(8, 3))
        return module, optim.SGD(module.parameters(), lr=lr, momentum=momentum), nn.CrossEntropyLoss()


def batches(count: int = 3, size: int = 6) -> list[tuple[torch.Tensor, torch.Tensor]]:
    generator = torch.Generator().manual_seed(0)
    return [
        (torch.randn(size, 1, 4, 4, generator=generator), torch.randint(0, 3, (size,), generator=generator))
        for _ in range(count)
    ]


def same(a: dict[str, torch.Tensor], b: dict[str, torch.Tensor]) -> bool:
    return list(a) == list(b) and all(torch.equal(a[name], b[name]) for name in a)


def test_the_model_satisfies_the_protocols() -> None:
    model = TwoLayers()
    assert isinstance(model, bases.TrainableModel)
    assert isinstance(model, bases.TestableModel)
    assert isinstance(model, bases.GradientsOperableModel)
    assert isinstance(model, bases.HookedModel)


def test_training_makes_one_step_per_batch_and_reports_the_mean_loss() -> None:
    model = TwoLayers(seed=1)
    reference, optimizer, criterion = TwoLayers(seed=1).module, None, nn.CrossEntropyLoss()
    optimizer = optim.SGD(reference.parameters(), lr=0.1)
    losses = []
    for x, y in batches():
        optimizer.zero_grad()
        loss = criterion(reference(x), y)
        loss.backward()
        optimizer.step()
        losses.append(loss.item())
    assert model.train(batches(), unknown="ignored") == {"loss": pytest.approx(sum(losses) / 3)}
    assert same(model.get_params(), reference.state_dict())


def test_gradients_computed_and_applied_are_one_step_of_gradient_descent() -> None:
    trained, other = TwoLayers(seed=1), TwoLayers(seed=1)
    metrics, gradients = other.compute_gradients(batches(1)[0])
    assert [gradient.shape for gradient in gradients] == [(p.numel(),) for p in other.module.parameters()]
    assert metrics == trained.train(batches(1))
    other.apply_gradients(gradients)
    assert same(trained.get_params(), other.get_params())


def test_the_steps_of_computing_gradients_can_be_called_one_by_one() -> None:
    model, other = TwoLayers(seed=1), TwoLayers(seed=1)
    x, y = batches(1)[0]
    metrics = default_xy_compute_gradients_impl(
        model.module, model.optimizer, model.criterion, x, y, model.device
    )
    assert type(metrics["loss"]) is float
    expected, gradients = other.compute_gradients((x, y))
    assert metrics == expected
    assert all(map(torch.equal, retrieve_gradients(model.module), gradients, strict=True))


def test_gradients_can_be_applied_by_a_model_that_never_computed_any() -> None:
    computing, applying = TwoLayers(seed=1), TwoLayers(seed=1)
    _, gradients = computing.compute_gradients(batches(1)[0])
    computing.apply_gradients(gradients)
    shaped = [g.reshape(p.shape) for g, p in zip(gradients, applying.module.parameters(), strict=True)]
    applying.apply_gradients(shaped)
    assert torch.equal(computing.module[0].weight, applying.module[0].weight)


def test_gradients_are_copied_in_and_out() -> None:
    model = TwoLayers(seed=1)
    _, gradients = model.compute_gradients(batches(1)[0])
    before = [gradient.clone() for gradient in gradients]
    model.compute_gradients(batches(2)[1])
    assert all(torch.equal(a, b) for a, b in zip(gradients, before, strict=True))
    model.apply_gradients(gradients)
    model.module[0].weight.grad.zero_()
    assert torch.equal(gradients[0], before[0])


def test_a_parameter_without_influence_has_a_gradient_of_zeros() -> None:
    class Unused(TwoLayers):
        def build_model(self, **options: Any) -> Any:
            module, optimizer, criterion = super().build_model(**options)
            module.register_parameter("unused", nn.Parameter(torch.ones(2, 2)))
            return module, optimizer, criterion

    model = Unused()
    _, gradients = model.compute_gradients(batches(1)[0])
    assert gradients[0].tolist() == [0.0] * 4
    assert len(gradients) == len(list(model.module.parameters()))


@pytest.mark.parametrize(
    "spoil", [lambda gradients: gradients[:-1], lambda gradients: [gradients[0][:-1], *gradients[1:]]]
)
def test_incompatible_gradients_are_refused_before_the_step(spoil: Any) -> None:
    model = TwoLayers()
    _, gradients = model.compute_gradients(batches(1)[0])
    before = model.get_params()
    with pytest.raises(ValueError, match="gradient"):
        model.apply_gradients(spoil(gradients))
    assert same(before, model.get_params())


def test_testing_gives_each_sample_the_same_weight_and_does_not_change_the_model() -> None:
    model = TwoLayers(seed=1)
    before = model.get_params()
    ((x, y),) = batches(1)
    whole = model.test([(x, y)])
    assert model.test([(x[:1], y[:1]), (x[1:], y[1:])]) == {
        k: pytest.approx(v, rel=1e-5) for k, v in whole.items()
    }
    predicted = model.module(x).argmax(dim=1)
    assert whole["accuracy"] == pytest.approx((predicted == y).float().mean().item())
    assert same(before, model.get_params())
    assert not any(parameter.grad is not None for parameter in model.module.parameters())


def test_no_data_gives_no_metrics() -> None:
    model = TwoLayers()
    assert model.train([]) == {}
    assert model.test([]) == {}


def test_parameters_are_copies_unless_live_ones_are_requested() -> None:
    copying, live = TwoLayers(), TwoLayers(copy_on_get_params=False)
    for model, follows in ((copying, False), (live, True)):
        params = model.get_params()
        with torch.no_grad():
            model.module[0].weight.add_(1)
        assert torch.equal(params["0.weight"], model.module[0].weight) is follows


def test_parameters_of_one_model_can_be_loaded_into_another() -> None:
    trained, other = TwoLayers(seed=1), TwoLayers(seed=2)
    trained.train(batches())
    other.set_params(trained.get_params())
    assert same(trained.get_params(), other.get_params())
    trained.train(batches())
    assert not same(trained.get_params(), other.get_params())


def test_a_seed_determines_the_weights_without_changing_the_global_generator() -> None:
    torch.manual_seed(0)
    expected = torch.rand(1)
    torch.manual_seed(0)
    assert same(TwoLayers(seed=5).get_params(), TwoLayers(seed=5).get_params())
    assert torch.rand(1) == expected
    assert not same(TwoLayers(seed=5).get_params(), TwoLayers(seed=6).get_params())


def test_options_are_passed_to_build_model() -> None:
    assert TwoLayers(lr=0.7).optimizer.param_groups[0]["lr"] == 0.7
    with pytest.raises(TypeError, match="colour"):
        TwoLayers(colour="red")


def test_the_cpu_replaces_a_missing_cuda_device(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(torch.cuda, "is_available", lambda: False)
    assert TwoLayers(device="CUDA").device == torch.device("cpu")
    assert TwoLayers(device="cuda:1").device == torch.device("cpu")


def test_auto_chooses_the_accelerator_or_else_the_cpu(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(torch.accelerator, "is_available", lambda: False)
    assert TwoLayers(device="auto").device == torch.device("cpu")
    monkeypatch.setattr(torch.accelerator, "is_available", lambda: True)
    monkeypatch.setattr(torch.accelerator, "current_accelerator", lambda: torch.device("meta"))
    assert TwoLayers(device="auto").device == torch.device("meta")


def test_the_environment_sets_the_default_device(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setenv("ROLEML_DEVICE", "meta")
    assert TwoLayers().module.state_dict()["0.weight"].device == torch.device("meta")
    assert TwoLayers(device="cpu").device == torch.device("cpu")


@pytest.mark.parametrize(
    ("device", "worker", "chosen"),
    [
        ("cuda", 0, "cuda:0"),
        ("cuda", 4, "cuda:1"),
        ("cuda:2", 1, "cuda:2"),
        ("cuda:0, cpu", 2, "cuda:0"),
        ("cuda:0, cpu", 3, "cpu"),
    ],
)
def test_workers_are_distributed_over_the_devices(
    monkeypatch: pytest.MonkeyPatch, device: str, worker: int, chosen: str
) -> None:
    monkeypatch.setattr(torch.cuda, "is_available", lambda: True)
    monkeypatch.setattr(torch.cuda, "device_count", lambda: 3)
    monkeypatch.setenv("ROLEML_WORKER", str(worker))
    assert choose_device(device) == torch.device(chosen)


@pytest.mark.parametrize(
    ("devices", "count", "complaint"),
    [
        ("cuda", 0, "there is no cuda: of the GPUs of this machine, torch sees none"),
        ("cuda:0,cuda:2", 2, "there is no cuda:2: of the GPUs of this machine, torch sees only 2"),
        ("devices.yaml", 2, "'devices.yaml' is not a torch device, such as cuda, cuda:0 or auto"),
        ("cuda:1,auto,cpu", 2, None),
    ],
)
def test_a_missing_device_is_refused(
    monkeypatch: pytest.MonkeyPatch, devices: str, count: int, complaint: str | None
) -> None:
    monkeypatch.setattr(torch.cuda, "is_available", lambda: count > 0)
    monkeypatch.setattr(torch.cuda, "device_count", lambda: count)
    if complaint is None:
        check_devices(devices)
    else:
        with pytest.raises(ValueError, match=complaint):
            check_devices(devices)


def test_num_threads_is_set_for_the_process() -> None:
    before = torch.get_num_threads()
    try:
        TwoLayers(num_threads=before + 1)
        assert torch.get_num_threads() == before + 1
    finally:
        torch.set_num_threads(before)


def test_a_model_must_define_build_model() -> None:
    with pytest.raises(TypeError, match="build_model"):
        SimpleTorchModel()


def test_batches_may_be_arrays_or_tensors() -> None:
    arrays = [(x.numpy(), y.numpy()) for x, y in batches()]
    one, other = TwoLayers(seed=0), TwoLayers(seed=0)
    assert one.train(arrays) == other.train(batches())
    assert one.test(arrays) == other.test(batches())
    gradients = [
        model.compute_gradients(data)[1] for model, data in ((one, arrays[0]), (other, batches()[0]))
    ]
    assert all(torch.equal(a, b) for a, b in zip(*gradients, strict=True))


def test_a_misspelt_option_is_refused_before_the_model_is_built() -> None:
    problems = Problems()
    for options in ({"momentum": 0.5, "device": "cpu"}, {"momentun": 0.5}):
        check_arguments(TwoLayers, options, (), problems, of="TwoLayers")
    with pytest.raises(ConfigError) as info:
        problems.raise_if_any()
    assert [problem.text for problem in info.value.problems] == [
        "unknown argument 'momentun' of TwoLayers; did you mean 'momentum'?"
    ]


def test_the_signature_of_a_model_is_that_of_its_own_constructor() -> None:
    class Own(TwoLayers):
        def __init__(self, width: int) -> None:
            super().__init__()

    assert list(inspect.signature(Own).parameters) == ["width"]
    assert list(inspect.signature(TwoLayers).parameters)[-2:] == ["lr", "momentum"]


def test_hooks_add_to_the_loss_and_change_gradients() -> None:
    model, plain = TwoLayers(seed=1), TwoLayers(seed=1)
    seen = []

    def penalty(weights: Any) -> torch.Tensor:
        return sum((weight**2).sum() for weight in weights.values())

    def double(gradients: Any) -> None:
        seen.append(list(gradients))
        for gradient in gradients.values():
            gradient *= 2

    with model.hooked(loss_term=penalty, correct=double):
        model.train(batches(1))
    ((x, y),) = batches(1)
    plain.module.train()
    loss = plain.criterion(plain.module(x), y) + penalty(dict(plain.module.named_parameters()))
    (2 * loss).backward()
    plain.optimizer.step()
    for name, value in plain.get_params().items():
        torch.testing.assert_close(model.get_params()[name], value)
    assert seen == [[name for name, _ in plain.module.named_parameters()]]
    model.train(batches(1))
    assert len(seen) == 1


def test_options_of_the_optimiser_are_valid_for_one_epoch() -> None:
    sent, built = TwoLayers(seed=1, lr=0.1), TwoLayers(seed=1, lr=0.7)
    assert sent.train(batches(), lr=0.7, colour="red") == built.train(batches())
    assert same(sent.get_params(), built.get_params())
    assert sent.optimizer.param_groups[0]["lr"] == 0.1


class LastLayer(TwoLayers):
    """A model whose last layer is trained; the others are frozen."""

    def build_model(self, **options: Any) -> Any:
        module, _, criterion = super().build_model(**options)
        module[:-1].requires_grad_(False)
        return module, optim.SGD(module[-1].parameters(), lr=0.1, momentum=0.9), criterion


def test_frozen_parameters_can_be_left_out() -> None:
    model, other = LastLayer(seed=1, skip_frozen=True), LastLayer(seed=1, skip_frozen=True)
    model.train(batches())
    names = {"1.running_mean", "1.running_var", "1.num_batches_tracked", "3.weight", "3.bias"}
    assert set(model.get_params()) == set(model.state_dict()["module"]) == names
    other.set_params(model.get_params())
    assert same(dict(model.module.state_dict()), dict(other.module.state_dict()))
    other.load_state_dict(model.state_dict())
    assert model.train(batches()) == other.train(batches())


def test_parameters_of_another_model_are_refused_if_frozen_ones_are_left_out() -> None:
    model = LastLayer(skip_frozen=True)
    with pytest.raises(KeyError, match=r"9\.weight"):
        model.set_params({**model.get_params(), "9.weight": torch.zeros(1)})
    with pytest.raises(KeyError, match=r"3\.bias"):
        model.set_params({name: value for name, value in model.get_params().items() if name != "3.bias"})


def test_a_configuration_can_save_a_model_as_safetensors(tmp_path: Path) -> None:
    write = load_element_impl_spec({"class": TwoLayers, "serializer": "safetensors"}).serializer
    assert write is not None
    model = TwoLayers()
    with open(tmp_path / "model.safetensors", "wb") as file:
        write(model, file)
    saved = load_file(tmp_path / "model.safetensors")
    assert same(dict(sorted(saved.items())), dict(sorted(model.get_params().items())))
