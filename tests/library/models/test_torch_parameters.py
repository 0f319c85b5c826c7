"""The entries of torch models: their kinds, and their way into and out of a model."""

from __future__ import annotations

import copy
import io
import logging
import pickle
from collections.abc import Callable
from typing import Any

import pytest
import torch
from safetensors.torch import load
from torch import nn, optim

from roleml.library.models.bases import ParametersDescribed
from roleml.library.models.saving import write_safetensors
from roleml.library.models.torch.base import SimpleTorchModel
from roleml.library.models.torch.classification import SimpleTorchXYModel
from roleml.messaging.codec import Codec


class Words(nn.Module):
    """A network with all kinds of entries."""

    def __init__(self) -> None:
        super().__init__()
        self.embedding = nn.Embedding(5, 4)
        self.frozen = nn.Linear(4, 4).requires_grad_(False)
        self.norm = nn.BatchNorm1d(4)
        self.temperature = nn.Parameter(torch.tensor(1.0))
        self.small = nn.Parameter(torch.ones(4, dtype=torch.bfloat16))
        self.register_buffer("allowed", torch.tensor([True, False]))
        self.register_buffer("none", torch.empty(0, 3))
        self.register_buffer("counts", torch.arange(6).reshape(2, 3).t())
        self.output = nn.Linear(4, 5, bias=False)
        self.output.weight = self.embedding.weight
        self.history: dict[str, Any] = {"seen": 0, "last": ()}

    def get_extra_state(self) -> dict[str, Any]:
        return self.history

    def set_extra_state(self, state: dict[str, Any]) -> None:
        self.history = state

    def forward(self, x: torch.Tensor) -> torch.Tensor:
        self.history = {"seen": self.history["seen"] + len(x), "last": tuple(x.shape)}
        hidden: torch.Tensor = self.norm(self.frozen(self.embedding(x)) + self.small)
        logits: torch.Tensor = self.output(hidden) * self.temperature
        return logits


class Model(SimpleTorchXYModel):
    def build_model(self) -> Any:
        module = Words()
        trained = [parameter for parameter in module.parameters() if parameter.requires_grad]
        return module, optim.SGD(trained, lr=0.1, momentum=0.9), nn.CrossEntropyLoss()


DATA = [(torch.arange(5), torch.arange(5)), (torch.arange(4), torch.arange(4))]

KINDS = {
    "temperature": "trained",
    "small": "trained",
    "allowed": "other",
    "none": "statistics",
    "counts": "other",
    "_extra_state": "other",
    "embedding.weight": "trained",
    "frozen.weight": "other",
    "frozen.bias": "other",
    "norm.weight": "trained",
    "norm.bias": "trained",
    "norm.running_mean": "statistics",
    "norm.running_var": "statistics",
    "norm.num_batches_tracked": "other",
    "output.weight": "tied",
}


def trained(seed: int = 1, **options: Any) -> Model:
    model = Model(seed=seed, **options)
    model.train(DATA)
    return model


def assert_same(one: SimpleTorchModel, other: SimpleTorchModel) -> None:
    """Compare all entries, with their types and shapes."""
    mine, others = one.get_params(), other.get_params()
    assert list(mine) == list(others)
    for name, value in mine.items():
        if isinstance(value, torch.Tensor):
            assert (value.dtype, value.shape) == (others[name].dtype, others[name].shape)
            assert torch.equal(value, others[name]), name
        else:
            assert value == others[name]


def over_the_wire(value: Any) -> Any:
    return Codec().decode(Codec().encode(value).snapshot())


def test_a_model_tells_the_kind_of_each_entry() -> None:
    model = Model()
    assert isinstance(model, ParametersDescribed)
    assert model.param_kinds() == KINDS
    assert list(model.param_kinds()) == list(model.get_params())


def test_frozen_entries_have_no_kind_if_they_are_left_out() -> None:
    kinds = Model(skip_frozen=True).param_kinds()
    assert kinds == {name: kind for name, kind in KINDS.items() if not name.startswith("frozen")}


def test_a_layer_that_is_frozen_later_is_no_longer_trained() -> None:
    model = Model()
    model.module.embedding.requires_grad_(False)
    assert model.param_kinds() == {**KINDS, "embedding.weight": "other"}


def test_the_kinds_are_known_while_the_parameters_are_away() -> None:
    model = trained()
    values, fill = model.free(replaced=["embedding.weight", "norm.running_var"])
    assert model.param_kinds() == KINDS
    fill(values)
    assert model.param_kinds() == KINDS


def test_a_tensor_as_extra_state_is_not_a_parameter() -> None:
    class Scaled(nn.Linear):
        def get_extra_state(self) -> torch.Tensor:
            return torch.ones(2)

        def set_extra_state(self, state: torch.Tensor) -> None: ...

    class Small(Model):
        def build_model(self) -> Any:
            module = Scaled(2, 2)
            return module, optim.SGD(module.parameters()), nn.MSELoss()

    assert Small().param_kinds() == {"weight": "trained", "bias": "trained", "_extra_state": "other"}


def test_buffers_that_layers_share_are_tied_on_each_device() -> None:
    class Masked(Model):
        def build_model(self) -> Any:
            module = nn.Sequential(nn.Linear(2, 2), nn.Linear(2, 2))
            mask = torch.ones(2)
            for layer in module:
                layer.register_buffer("mask", mask)
            return module, optim.SGD(module.parameters()), nn.MSELoss()

    for device in ("cpu", "meta"):
        kinds = Masked(device=device).param_kinds()
        assert (kinds["0.mask"], kinds["1.mask"]) == ("statistics", "tied")


@pytest.mark.parametrize("live", [False, True])
def test_parameters_keep_their_form_between_models(live: bool) -> None:
    model, other = trained(1, copy_on_get_params=not live), trained(2)
    other.set_params(over_the_wire(model.get_params()))
    assert_same(model, other)


def test_tied_weights_may_travel_once() -> None:
    model, other = trained(1), trained(2)
    params = {name: value for name, value in model.get_params().items() if KINDS[name] != "tied"}
    other.set_params(over_the_wire(params))
    assert_same(model, other)
    assert other.module.output.weight is other.module.embedding.weight


def test_a_missing_or_unknown_parameter_is_refused() -> None:
    model = Model()
    params = model.get_params()
    with pytest.raises(RuntimeError, match="temperature"):
        model.set_params({name: value for name, value in params.items() if name != "temperature"})
    with pytest.raises(RuntimeError, match="colour"):
        model.update_params({"colour": torch.ones(1)})


@pytest.mark.parametrize("name", ["embedding.weight", "output.weight"])
def test_an_update_through_one_name_of_tied_weights_is_not_undone_through_the_other(name: str) -> None:
    model, before = trained(), trained().get_params()
    model.update_params({name: torch.full((5, 4), 7.0)})
    after = model.get_params()
    assert after["embedding.weight"].unique().tolist() == after["output.weight"].unique().tolist() == [7.0]
    assert torch.equal(after["norm.running_var"], before["norm.running_var"])
    assert after["_extra_state"] == before["_extra_state"]


@pytest.mark.parametrize("names", [["embedding.weight"], ["output.weight"], list(KINDS)])
def test_tied_weights_are_dropped_under_any_name_and_come_back_with_new_ones(names: list[str]) -> None:
    model, source = trained(1), trained(2)
    values, fill = model.free(replaced=names)
    fill(over_the_wire(values))
    with pytest.raises(RuntimeError, match="idle_models_mb"):
        model.get_params()
    model.update_params({name: source.get_params()[name] for name in names})
    assert torch.equal(model.module.output.weight, source.module.output.weight)
    assert model.module.output.weight is model.module.embedding.weight
    model.train(DATA)


def test_a_freed_model_is_complete_again_afterwards() -> None:
    model, reference = trained(), trained()
    nbytes = model.nbytes()
    values, fill = model.free()
    assert model.nbytes() < nbytes / 4
    fill(over_the_wire(values))
    assert_same(model, reference)
    assert model.train(DATA) == reference.train(DATA)


COPIES: list[Callable[[Model], Model]] = [
    copy.deepcopy,
    lambda model: pickle.loads(pickle.dumps(model)),
    lambda model: loaded(model.state_dict()),
]


def loaded(state: Any) -> Model:
    model = Model(seed=5)
    model.load_state_dict(over_the_wire(state))
    return model


@pytest.mark.parametrize("copied", COPIES, ids=["copy", "pickle", "checkpoint"])
def test_a_copy_continues_like_the_model(copied: Callable[[Model], Model]) -> None:
    model = trained()
    other = copied(model)
    assert_same(model, other)
    assert model.train(DATA) == other.train(DATA)
    assert_same(model, other)


def test_the_file_of_a_model_has_all_tensors_and_the_log_names_the_rest(
    caplog: pytest.LogCaptureFixture,
) -> None:
    model, file = trained(), io.BytesIO()
    write_safetensors(model, file)
    [record] = caplog.records
    assert (record.levelno, record.name) == (logging.WARNING, "roleml.models")
    assert "lacks _extra_state," in record.getMessage()
    other = Model(seed=3)
    other.update_params(load(file.getvalue()))
    other.module.history = model.module.history
    assert_same(model, other)


def test_the_file_of_a_plain_module_has_its_parameters_and_buffers() -> None:
    module, file = torch.nn.Sequential(torch.nn.Linear(2, 3), torch.nn.BatchNorm1d(3)), io.BytesIO()
    module(torch.rand(4, 2))
    write_safetensors(module, file)
    torch.testing.assert_close(load(file.getvalue()), dict(module.state_dict()), rtol=0, atol=0)


def test_models_pickled_by_earlier_versions_can_be_trained() -> None:
    model, reference = trained(), trained()
    state = {name: value for name, value in vars(model).items() if name not in {"_dropped", "skip_frozen"}}
    state["module"] = state.pop("_module")  # as in a pickled model of format 1
    old = object.__new__(Model)
    old.__setstate__(pickle.loads(pickle.dumps(state)))
    assert old.train(DATA) == reference.train(DATA)
    assert_same(old, reference)
