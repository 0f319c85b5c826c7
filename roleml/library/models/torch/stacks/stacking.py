"""The training of many clients' models as one computation, in simulations with the setting `stack`.

The clients' weights, batches and optimiser states are stacked: each tensor gets a row for each client. The
result is that of `default_xy_train` for each client, except for rounding. `StackCheck` compares some steps of
each stack with plain training, and a module whose numbers differ is not stacked.

1. `Stacker.start` reads the `Weights` of a model.
2. `Stacker.train` trains an `Epoch` for each of many clients. It changes no model.
3. `Weights.write` gives a client's result to a model.
"""

from __future__ import annotations

import io
import logging
import pickle
from collections import defaultdict
from collections.abc import Callable, Hashable, Iterator, Mapping, Sequence
from contextlib import nullcontext
from dataclasses import dataclass, field, replace
from functools import reduce
from types import FunctionType
from typing import Any

import numpy as np
import torch
from torch import nn
from torch.nn.utils import parametrize

from roleml.core.logs import warn_once
from roleml.core.role.helpers import check_cancelled
from roleml.library.declarations import declared
from roleml.library.models.torch.aliases import address_of, aliases_in
from roleml.library.models.torch.attributes import deep_copy
from roleml.library.models.torch.base import warn_of_misspelt
from roleml.library.models.torch.batches import MeanLoss, clear_gradients
from roleml.library.models.torch.devices import using_device
from roleml.library.models.torch.fast_step import has_plain_step
from roleml.library.models.torch.hooks import step_hooks, tensor_hooks
from roleml.library.models.torch.stacks.check import PlainStep, StackCheck, StepResult, step_result
from roleml.library.models.torch.stacks.embeddings import SeparateEmbeddings
from roleml.library.models.torch.stacks.losses import Batch, StackedLosses, WithLoss
from roleml.library.models.torch.stacks.steps import (
    OPTIMIZERS,
    STEP,
    Tensors,
    UpdateRule,
    read_update_rule,
    step_count,
)
from roleml.library.models.turns import on_device

logger = logging.getLogger("roleml.simulation")

#: On the CPU, stacking the parameters of a larger model takes more time than it saves.
MOST_PARAMETERS = 1_000_000
#: Stands for the model in `seeded_training` while only the data are read.
NO_MODEL = nn.Identity()
#: The number of clients that are compared with plain training, in each of the first steps of a module.
CHECKED_CLIENTS = 4
CHECKED_STEPS = 2
_ARRAYS = (np.ndarray, torch.Tensor)
_CHANGES_ATTRIBUTES = "the module changes attributes that are not parameters or buffers"


def is_large(module: nn.Module) -> bool:
    """Tell whether a module has too many parameters on the CPU to gain from training many copies at once."""
    initialised = (
        weight for weight in module.parameters() if not isinstance(weight, nn.UninitializedParameter)
    )
    return sum(weight.numel() for weight in initialised if weight.is_cpu) > MOST_PARAMETERS


def why_not_stackable(model: Any, batch: Any = None) -> str | None:
    """Return why copies of a model cannot be trained as one vectorised computation, or None if they can.

    With a `batch`, such a training is also tried, and compared with ordinary training.
    """
    reasons: list[str] = []
    stacker = Stacker(lambda _, reason: reasons.append(reason))
    with on_device(model):
        start = stacker.start(model)
    if start and batch is not None:
        stacker.train([Epoch(start, [batch] * CHECKED_STEPS) for _ in range(2)])
    if not reasons:
        return None
    return reasons[0]


def _static_obstacle(model: Any) -> str | None:
    """Inspect a model without running it. Return why it rules out vectorised training, or None."""
    if not declared(model, "trains_in_stacks") or "train" in vars(model):
        return "the model does not use RoleML's training loop for pairs of tensors"
    optimizer = model.optimizer
    if type(optimizer) not in OPTIMIZERS:
        return f"a stack has the optimisers SGD, Adam and AdamW, and not {type(optimizer).__qualname__}"
    if not isinstance(model.criterion, nn.Module):
        return "the loss is not a torch module"
    if is_large(model.module):
        return f"a stack is slower for models with more than {MOST_PARAMETERS:,} parameters on the CPU"
    trained = [weight for group in optimizer.param_groups for weight in group["params"]]
    if not set(map(id, trained)) <= set(map(id, (*model.module.parameters(), *model.criterion.parameters()))):
        return "the optimiser has parameters outside of the module and the loss"
    if any(nn.parameter.is_lazy(weight) or weight.is_complex() for weight in trained):
        return "the module has lazy layers or complex numbers"
    if any(step_hooks(optimizer)) or any(any(tensor_hooks(weight)) for weight in trained):
        return "the optimiser or a parameter has hooks"
    if not has_plain_step(optimizer):
        return "a method of the optimiser is replaced, or all optimisers have a hook"
    if any(map(parametrize.is_parametrized, model.module.modules())):
        return "the module has a parametrisation, such as weight_norm or spectral_norm"
    if aliases_in(WithLoss(model.module, model.criterion)):
        return "weights are tied through a view, such as a transpose, which a stack would separate"
    return None


def _warn_not_stacked(name: str, reason: str) -> None:
    """Warn once that modules of the class `name` are trained one by one instead of together, and why."""
    warn_once(logger, f"models with a {name} are trained one after the other: {reason}")


@dataclass(eq=False)
class _Network:
    """The objects that all models with the same layers and optimiser groups share in stacked training."""

    losses: StackedLosses
    #: for each group of the optimiser, the names of the parameters that it trains
    groups: list[list[str]]
    #: the structure of the example of `losses`, which a training must not change
    structure: bytes
    check: StackCheck
    #: the number of steps that were compared with plain training, and the shapes and types of their batches
    checked_steps: int = 0
    checked_signatures: set[Hashable] = field(default_factory=set)
    is_refused: bool = False


@dataclass(frozen=True)
class Weights:
    """The parameters and buffers of one client, and the state of its optimiser. They are never changed."""

    network: _Network
    values: Tensors
    #: by the name of the parameter; `STEP` is a number
    state: Mapping[str, Mapping[str, Any]]
    #: the settings of each group of the optimiser, and the names of all its options
    rules: tuple[UpdateRule, ...]
    options: frozenset[str]

    @property
    def device(self) -> torch.device:
        """The device on which the stack computes."""
        return next(iter(self.values.values())).device

    def write(self, model: Any) -> None:
        """Copy this client's parameters, buffers and optimiser state into a model with the same layers."""
        module = model.module
        optimizer = model.optimizer
        if not module.training:
            module.train()
        clear_gradients(optimizer)
        # FedProx takes new weights without a step for a mistake; this step is empty
        if any(step_hooks(optimizer)):
            optimizer.step()
        roots = {"module": module, "criterion": model.criterion}
        tensors = {name: _tensor_at(roots, name) for name in self.values}
        with torch.no_grad():
            for name, value in self.values.items():
                tensors[name].copy_(value)
        for group, names in zip(optimizer.param_groups, self.network.groups, strict=True):
            for name in self.state.keys() & names:
                state = dict(self.state[name])
                weight = tensors[name]
                steps = state.pop(STEP)
                if "betas" in group:
                    count = {STEP: step_count(steps, group, weight)}
                else:
                    count = {}
                averages = {key: torch.empty_like(weight).copy_(average) for key, average in state.items()}
                optimizer.state[weight] = {**count, **averages}


@dataclass(eq=False)
class Epoch:
    """One pass of a client over its data. After a training in a stack, it has `metrics` and new `weights`."""

    weights: Weights
    batches: Sequence[Any]
    #: as for the model's `train`
    options: Mapping[str, Any] = field(default_factory=dict)
    #: FedProx's `mu`, and the values that it keeps the parameters near
    near: tuple[float, Weights] | None = None
    metrics: dict[str, float] | None = None


class Stacker:
    """A trainer of stacks, which remembers the structures of models. Use it in one thread at a time."""

    def __init__(self, report: Callable[[str, str], None] = _warn_not_stacked) -> None:
        """Create a trainer that computes the models of many clients at once.

        `report` gets the class name and the reason for each module that it cannot train in this way.
        """
        self._report = report
        self._networks: dict[Hashable, _Network | None] = {}

    def start(self, model: Any) -> Weights | None:
        """Copy a model's weights and optimiser state, as a client's starting point for `train`.

        If the model cannot be trained in one computation with others, report the reason and return None.
        """
        class_name = type(getattr(model, "module", model)).__qualname__
        reason = _static_obstacle(model)
        if reason:
            self._report(class_name, reason)
            return None
        model.module.train()
        with_loss = WithLoss(model.module, model.criterion)
        optimizer = model.optimizer
        tensors = with_loss.tensors()
        names = {id(tensor): name for name, tensor in tensors.items() if tensor.requires_grad}
        groups = [
            [names[id(weight)] for weight in group["params"] if id(weight) in names]
            for group in optimizer.param_groups
        ]
        try:
            key = _structure_fingerprint(with_loss, tensors), *map(tuple, groups)
            if key not in self._networks:
                self._networks[key] = None
                losses = StackedLosses(with_loss, model.device)
                check = StackCheck(with_loss, [name for group in groups for name in group], model.device)
                structure = _structure_fingerprint(losses.example, losses.example.tensors())
                self._networks[key] = _Network(losses, groups, structure, check)
        except (pickle.PickleError, TypeError, AttributeError, RuntimeError) as error:
            self._report(class_name, f"the module cannot be copied for a stack, which pickles it: {error}")
            return None
        network = self._networks[key]
        if network is None or network.is_refused:
            return None
        states = {name: optimizer.state.get(tensors[name]) for group in groups for name in group}
        return Weights(
            network,
            {name: tensor.detach().clone() for name, tensor in tensors.items()},
            {
                name: {**deep_copy(state), STEP: float(state.get(STEP, 1))}
                for name, state in states.items()
                if state
            },
            tuple(read_update_rule(optimizer, group) for group in optimizer.param_groups),
            frozenset(optimizer.param_groups[0]),
        )

    def train(self, epochs: Sequence[Epoch]) -> None:
        """Train one epoch for each of many clients, and set each epoch's new `weights` and its `metrics`.

        Clients with the same network and optimiser settings form a stack: one vectorised computation.

        If a stack fails, its epochs stay as they were, without `metrics`. Their models can then train them
        one after the other, so that only the client that has caused an error raises it.
        """
        stacks: dict[tuple[tuple[UpdateRule, ...], Hashable], list[Epoch]] = defaultdict(list)
        for epoch in epochs:
            if not all(map(_is_xy_batch, epoch.batches)):
                self._refuse(epoch, "a batch is not a pair of arrays with a row for each sample")
            if epoch.weights.network.is_refused:
                continue
            rules = _optimizer_rules(epoch)
            if rules:
                mu = epoch.near[0] if epoch.near else None
                stacks[rules, (epoch.weights.network, mu)].append(epoch)
        for key, members in stacks.items():
            try:
                with using_device(members[0].weights.device):
                    reason = _Stack(members, key[0]).train()
            except (MemoryError, RuntimeError) as error:  # such as a lack of memory for the whole stack
                reason = _explain_failure(error)
            if reason:
                self._refuse(members[0], reason)

    def _refuse(self, epoch: Epoch, reason: str) -> None:
        """Exclude all models with this epoch's network from vectorised training, and report why."""
        epoch.weights.network.is_refused = True
        self._report(type(epoch.weights.network.losses.example.module).__qualname__, reason)


def _optimizer_rules(epoch: Epoch) -> tuple[UpdateRule, ...] | None:
    """Return the settings of each optimiser group, overridden by the epoch's options, such as `lr`.

    Return None if one of these options is not a number.
    """
    try:
        unknown = epoch.options.keys() - epoch.weights.options
        if unknown:
            warn_of_misspelt(unknown, epoch.weights.options)
        return tuple(rule.with_options(epoch.options, epoch.weights.options) for rule in epoch.weights.rules)
    except TypeError, ValueError:  # the optimiser itself will raise it for this client
        return None


def _is_xy_batch(batch: Any) -> bool:
    """Tell whether a batch is `(x, y)`: two arrays or tensors with the same number of samples."""
    if not isinstance(batch, tuple | list) or len(batch) != 2:
        return False
    x, y = batch
    return isinstance(x, _ARRAYS) and isinstance(y, _ARRAYS) and y.ndim > 0 and x.shape[:1] == y.shape[:1]


class _Stack:
    """One vectorised epoch of clients with the same network and the same optimiser settings.

    Each tensor has a *row* for each client. The *members* of a step are the clients that take part in it,
    each as `(row, index of its batch)`.
    """

    def __init__(self, epochs: Sequence[Epoch], rules: Sequence[UpdateRule]) -> None:
        """Stack the clients' weights and optimiser states, so that each tensor has a row per client.

        `epochs` has each client's weights and batches, and `rules` the settings of each optimiser group.
        """
        # clients with more batches come first, so most steps need a slice of the stack, and not a copy
        self._epochs = sorted(epochs, key=lambda epoch: -len(epoch.batches))
        self._batches = [[batch for batch in epoch.batches if len(batch[1])] for epoch in self._epochs]
        self._network = network = epochs[0].weights.network
        self._rules = {
            name: rule for rule, names in zip(rules, network.groups, strict=True) for name in names
        }
        weights = [epoch.weights for epoch in self._epochs]
        self._means = [MeanLoss(network.losses.criterion_with(client.values)) for client in weights]
        self._values = {
            name: self._stack_tensors([client.values[name] for client in weights])
            for name in weights[0].values
        }
        self._state = {
            name: self._stack_optimizer_state(name, weights)
            for name, rule in self._rules.items()
            if rule.averages
        }
        anchors = [epoch.near[1] for epoch in self._epochs if epoch.near]
        self._anchors = {
            name: self._stack_tensors([anchor.values[name] for anchor in anchors])
            for name in self._rules
            if anchors
        }
        if epochs[0].near:
            self._mu = epochs[0].near[0]
        else:
            self._mu = 0.0

    def _stack_tensors(self, rows: list[torch.Tensor]) -> torch.Tensor:
        """Stack one tensor per client along a new first dimension."""
        first = rows[0]
        if first.dim() != 2:
            return torch.stack(rows)
        # the gradients of linear layers have this order in memory, and a step across two orders is slow
        if all(row is first for row in rows):
            return first.mT.contiguous().repeat(len(rows), 1, 1).mT
        return torch.stack([row.mT for row in rows]).mT

    def _stack_optimizer_state(self, name: str, weights: Sequence[Weights]) -> Tensors:
        """Stack all clients' optimiser states for the parameter `name`. A missing state counts as zeros."""
        states = [client.state.get(name, {}) for client in weights]
        zeros = torch.zeros_like(weights[0].values[name])
        stacked = {STEP: torch.tensor([state.get(STEP, 0) for state in states], dtype=torch.float64)}
        for key in self._rules[name].averages:
            rows = [state.get(key) for state in states]
            stacked[key] = self._stack_tensors([zeros if row is None else row for row in rows])
        return stacked

    def train(self) -> str | None:
        """Train all clients together, and store the results in their `Epoch` objects.

        If the network turns out to be unfit for vectorised training, return the reason. Otherwise,
        return None. If a client's own data cause an error, the result is None too, but nothing is stored.
        """
        network = self._network
        steps = list(self._schedule_steps())
        # each epoch compares one step, and the next epoch compares a later one
        step_to_check = network.checked_steps % max(len(steps), 1)
        for number, members in enumerate(steps):
            check_cancelled()
            try:
                reason = self._checked_step(
                    members, self._members_to_verify(members, is_due=number == step_to_check)
                )
            except Exception as error:  # noqa: BLE001  # a user's module, whose client will raise it again
                if not self._works_alone(members):
                    return None
                return _explain_failure(error)
            if reason:
                return reason
        if self._has_changed_attributes():
            return _CHANGES_ATTRIBUTES
        if self._has_changed_loss():
            return "the loss changes its own buffers, and clients may share one loss"
        self._store_results()
        return None

    def _has_changed_attributes(self) -> bool:
        """Tell whether the training has changed a module attribute other than its weights and buffers."""
        example = self._network.losses.example
        return self._network.structure != _structure_fingerprint(example, example.tensors())

    def _has_changed_loss(self) -> bool:
        """Tell whether the training has changed a buffer or an untrained parameter of the loss function."""
        for name in self._values.keys() - self._rules.keys():
            if name.startswith("criterion."):
                before = torch.stack([epoch.weights.values[name] for epoch in self._epochs])
                if not torch.equal(before, self._values[name]):
                    return True
        return False

    def _members_to_verify(self, members: list[tuple[int, int]], *, is_due: bool) -> list[int]:
        """Choose the clients of a vectorised step that are verified against ordinary training.

        Return indices into `members`, which has `(client index, batch index)` pairs. Several clients are
        chosen in a network's first steps. Later, one is chosen if `is_due`, or if the batch shape is
        new.
        """
        network = self._network
        row, batch_index = members[0]
        batch = self._batches[row][batch_index]
        # the user's code may take another path for another shape, but plain layers do not
        signature = _batch_signature(batch, int(network.losses.can_pad(batch)))
        if network.checked_steps < CHECKED_STEPS:
            number = min(CHECKED_CLIENTS, len(members))
        elif is_due or signature not in network.checked_signatures:
            number = 1
        else:
            return []
        first = network.checked_steps * number
        network.checked_steps += 1
        network.checked_signatures.add(signature)
        return [(first + i) % len(members) for i in range(number)]

    def _checked_step(self, members: list[tuple[int, int]], verified: list[int]) -> str | None:
        """Make one vectorised training step, and verify some of its clients against ordinary training.

        Return a sentence about the mismatch, or None if there is none.

        Args:
            members: `(client index, batch index)` for each client in the step.
            verified: the indices into `members` to verify.
        """
        check = self._network.check
        expected: list[tuple[PlainStep, StepResult]] = []
        for index in verified:
            step = self._plain_step(*members[index])
            result = check.run(step)
            if isinstance(result, str):
                return result
            expected.append((step, result))
        for (step, plain), stacked in zip(expected, self._step(members, verified), strict=True):
            reason = check.difference(step, plain, stacked)
            if reason:
                if self._has_changed_attributes():
                    return _CHANGES_ATTRIBUTES
                return reason
        return None

    def _plain_step(self, row: int, batch_index: int) -> PlainStep:
        """Return a copy of client `row`'s current weights with one of its batches, to repeat a step alone."""
        values = {name: tensor[row].clone() for name, tensor in self._values.items()}
        return PlainStep(values, self._batches[row][batch_index], self._previous_batch(row, batch_index))

    def _schedule_steps(self) -> Iterator[list[tuple[int, int]]]:
        """Group all clients' batches into vectorised steps, and yield the steps in training order.

        A step is a list of `(client index, batch index)` whose batches have compatible shapes.
        """
        losses = self._network.losses
        steps: dict[tuple[float, Hashable], list[tuple[int, int]]] = defaultdict(list)
        for row, batches in enumerate(self._batches):
            for batch_index, batch in enumerate(batches):
                if losses.can_pad(batch):
                    steps[batch_index, _batch_signature(batch, 1)].append((row, batch_index))
                    continue
                before = self._previous_batch(row, batch_index)
                is_remainder = (
                    batch_index == len(batches) - 1 and batch_index and len(batch[1]) != len(batches[0][1])
                )
                # a last batch of another size waits for those of the other clients
                order = np.inf if is_remainder else batch_index
                steps[order, (_batch_signature(batch), before and _batch_signature(before))].append(
                    (row, batch_index)
                )
        for key in sorted(steps, key=lambda key: key[0]):
            yield steps[key]

    def _previous_batch(self, row: int, batch_index: int) -> Batch | None:
        """Return client `row`'s previous batch if batch norm needs it for a one-sample batch, or None."""
        batches: list[Batch] = self._batches[row]
        if batch_index and self._network.losses.needs_previous_batch(batches[batch_index]):
            return batches[batch_index - 1]
        return None

    def _step(self, members: list[tuple[int, int]], verified: list[int]) -> list[StepResult]:
        """Make one vectorised training step: forward pass, backward pass and optimiser update.

        Args:
            members: `(client index, batch index)` for each client in the step.
            verified: the indices into `members` whose loss, gradients and weights are returned, for
                verification.
        """
        row_numbers = [row for row, _ in members]
        is_slice = row_numbers[-1] - row_numbers[0] == len(row_numbers) - 1
        rows: slice | list[int] = row_numbers
        if is_slice:
            rows = slice(row_numbers[0], row_numbers[-1] + 1)
        values = {name: tensor[rows] for name, tensor in self._values.items()}
        trained = [values[name].requires_grad_() for name in self._rules]
        previous_batches = [self._previous_batch(*member) for member in members]
        before = [batch for batch in previous_batches if batch]
        batches = [self._batches[row][batch_index] for row, batch_index in members]
        with SeparateEmbeddings() if self._network.check.has_embeddings else nullcontext():
            losses, labels = self._network.losses.compute(values, batches, before)
        gradients: Sequence[torch.Tensor | None] = torch.autograd.grad(
            losses.sum(), trained, allow_unused=True
        )
        gradients_by_name = {
            name: tensor for name, tensor in zip(self._rules, gradients, strict=True) if tensor is not None
        }
        results = [
            step_result(losses[index], _row(gradients_by_name, index), _row(values, index))
            for index in verified
        ]
        with torch.no_grad():
            for (name, rule), weight, gradient in zip(self._rules.items(), trained, gradients, strict=True):
                if gradient is None:
                    continue
                if self._mu:
                    gradient = gradient.add(weight - self._anchors[name][rows], alpha=self._mu)
                state = {key: tensor[rows] for key, tensor in self._state.get(name, {}).items()}
                rule.step(weight, gradient, state)
                if not is_slice:  # indexing with a list has made copies
                    for key, tensor in state.items():
                        self._state[name][key][rows] = tensor
            if not is_slice:
                for name, tensor in values.items():
                    self._values[name][rows] = tensor
        client_losses = losses.tolist() if losses.is_cpu else losses.unbind()
        for row, loss, y in zip(row_numbers, client_losses, labels.unbind(), strict=True):
            self._means[row].add(loss, y)
        return results

    def _works_alone(self, members: list[tuple[int, int]]) -> bool:
        """Tell whether each `(client index, batch index)` of a failed vectorised step works on its own.

        If so, the vectorisation has caused the error, and not a client's data.
        """
        try:
            for row, batch_index in members:
                self._network.check.run(self._plain_step(row, batch_index))
        except Exception:  # noqa: BLE001  # as in `train`
            return False
        return True

    def _store_results(self) -> None:
        """Split the stacked tensors, and store each client's weights, state and metrics in its `Epoch`."""
        values = {name: rows.unbind() for name, rows in self._values.items()}
        states = {
            name: {key: rows.tolist() if key == STEP else rows.unbind() for key, rows in state.items()}
            for name, state in self._state.items()
        }
        for row, epoch in enumerate(self._epochs):
            stepped = {name: state for name, state in states.items() if state[STEP][row]}
            state = {
                name: {key: rows[row] for key, rows in stacked.items()} for name, stacked in stepped.items()
            }
            client_values = {name: rows[row] for name, rows in values.items()}
            epoch.weights = replace(
                epoch.weights, values=client_values, state={**epoch.weights.state, **state}
            )
            epoch.metrics = self._means[row].metrics()


def _explain_failure(error: Exception) -> str:
    """Turn an error of vectorised training into a short reason for the user's warning."""
    sentence = str(error).partition("\n")[0].partition(". ")[0]
    if "randomness" in sentence:
        return "the module draws random numbers, as dropout does"
    return f"torch cannot stack the module ({sentence or type(error).__name__})"


def _row(stacked: Tensors, index: int) -> Tensors:
    """Return one client's tensors: the row `index` of each stacked tensor, by name."""
    return {name: tensor[index] for name, tensor in stacked.items()}


def _batch_signature(batch: Batch, first_dimension: int = 0) -> tuple[Any, ...]:
    """Return the shapes, types and dtypes of a batch `(x, y)`, as a key to group compatible batches.

    With `first_dimension=1`, the number of samples is left out.
    """
    x, y = batch
    return x.shape[first_dimension:], y.shape[first_dimension:], type(x), type(y), x.dtype, y.dtype


def _tensor_at(roots: Mapping[str, nn.Module], name: str) -> Any:
    """Return the tensor with a dotted name such as "module.fc.weight", whose first word is in `roots`."""
    first, *path = name.split(".")
    return reduce(getattr, path, roots[first])


class _StructurePickler(pickle.Pickler):
    """A pickler that writes a module without the values of its parameters and buffers."""

    def __init__(self, file: io.BytesIO, values: Tensors, within: Sequence[Any]) -> None:
        """Create a pickler that writes a module to `file`, with only the shapes of the tensors `values`.

        `within` has the local functions whose closures are being written, which stops endless recursion.
        """
        super().__init__(file)
        self._values = values
        self._within = within
        self._names = {id(value): name for name, value in values.items()}

    def reducer_override(self, value: Any) -> Any:
        """Tell pickle to write weights as their name and shape, and local functions as their closures.

        Raises PicklingError for a view of a weight, or a closure with one, which a copy would not follow.
        """
        if value is str:
            return NotImplemented
        name = self._names.get(id(value))
        if name:
            if self._within:  # a copy of the module has the same function, with the weights of the original
                raise pickle.PicklingError("it has a local function or a lambda that refers to its weights")
            return str, (f"{name} {tuple(value.shape)} {value.dtype} {value.device} {value.requires_grad}",)
        if self._is_view_of_values(value):
            raise pickle.PicklingError("it holds a view of its weights")
        if isinstance(value, torch.Tensor):  # its usual pickle has the address of its memory
            return str, (f"{value.dtype} {value.tolist()}",)
        if not (isinstance(value, type | FunctionType) and "<" in value.__qualname__):
            return NotImplemented
        variables = []  # pickle refuses what is local
        if isinstance(value, FunctionType) and value not in self._within:
            variables = [value.__defaults__, *(cell.cell_contents for cell in value.__closure__ or ())]
        return str, (str(id(value)),), _structure_fingerprint(variables, self._values, (*self._within, value))

    def _is_view_of_values(self, value: Any) -> bool:
        """Tell whether a tensor or array shares its memory with a parameter or buffer of the module."""
        while isinstance(value, np.ndarray):  # an array of NumPy may have the memory of a tensor
            value = value.base
        if not isinstance(value, torch.Tensor) or address_of(value) is None:
            return False
        return address_of(value) in map(address_of, self._values.values())


def _structure_fingerprint(module: object, values: Tensors, within: Sequence[Any] = ()) -> bytes:
    """Serialise a module without the contents of its parameters and buffers `values`, for a comparison.

    Equal results mean that two modules differ at most in their weights. `within` is for recursive calls: it
    has the local functions whose closures are being serialised.
    """
    file = io.BytesIO()
    _StructurePickler(file, values, within).dump(module)
    return file.getvalue()
