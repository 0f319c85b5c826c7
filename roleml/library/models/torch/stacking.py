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
from roleml.library.compat import declared
from roleml.library.models.torch.aliases import address_of, aliases_in
from roleml.library.models.torch.base import warn_of_misspelt
from roleml.library.models.torch.batches import MeanLoss, clear_gradients
from roleml.library.models.torch.hooks import step_hooks, tensor_hooks
from roleml.library.models.torch.parts import copied
from roleml.library.models.torch.stack_check import PlainStep, StackCheck, StepResult, step_result
from roleml.library.models.torch.stacked_embeddings import SeparateEmbeddings
from roleml.library.models.torch.stacked_losses import Batch, Losses, WithLoss
from roleml.library.models.torch.stacked_steps import OPTIMIZERS, STEP, Rule, Tensors, rule_of, step_count
from roleml.library.models.torch.stepping import has_plain_step

__all__ = ["NO_MODEL", "Epoch", "Stacker", "Weights", "is_large", "obstacle"]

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
    """Tell whether such modules train faster one after the other."""
    known = (each for each in module.parameters() if not isinstance(each, nn.UninitializedParameter))
    return sum(each.numel() for each in known if each.is_cpu) > MOST_PARAMETERS


def obstacle(model: Any, batch: Any = None) -> str | None:
    """Return why a model cannot be part of a stack, or None. With a batch, a stack is tried."""
    reasons: list[str] = []
    stacker = Stacker(lambda _, reason: reasons.append(reason))
    if (start := stacker.start(model)) and batch is not None:
        stacker.train([Epoch(start, [batch] * CHECKED_STEPS) for _ in range(2)])
    return reasons[0] if reasons else None


def _evident_obstacle(model: Any) -> str | None:
    if not declared(model, "trains_in_stacks") or "train" in vars(model):
        return "the model does not use RoleML's training loop for pairs of tensors"
    if type(optimizer := model.optimizer) not in OPTIMIZERS:
        return f"a stack has the optimisers SGD, Adam and AdamW, and not {type(optimizer).__qualname__}"
    if not isinstance(model.criterion, nn.Module):
        return "the loss is not a torch module"
    if is_large(model.module):
        return f"a stack is slower for models with more than {MOST_PARAMETERS:,} parameters on the CPU"
    trained = [each for group in optimizer.param_groups for each in group["params"]]
    if not set(map(id, trained)) <= set(map(id, (*model.module.parameters(), *model.criterion.parameters()))):
        return "the optimiser has parameters outside of the module and the loss"
    if any(nn.parameter.is_lazy(each) or each.is_complex() for each in trained):
        return "the module has lazy layers or complex numbers"
    if any(step_hooks(optimizer)) or any(any(tensor_hooks(each)) for each in trained):
        return "the optimiser or a parameter has hooks"
    if not has_plain_step(optimizer):
        return "a method of the optimiser is replaced, or all optimisers have a hook"
    if any(map(parametrize.is_parametrized, model.module.modules())):
        return "the module has a parametrisation, such as weight_norm or spectral_norm"
    if aliases_in(WithLoss(model.module, model.criterion)):
        return "weights are tied through a view, such as a transpose, which a stack would separate"
    return None


def _warn(name: str, reason: str) -> None:
    warn_once(logger, f"models with a {name} are trained one after the other: {reason}")


@dataclass(eq=False)
class _Kind:
    """All that models with the same structure have in common."""

    losses: Losses
    #: for each group of the optimiser, the names of the parameters that it trains
    groups: list[list[str]]
    #: the structure of the example of `losses`, which a training must not change
    structure: bytes
    check: StackCheck
    #: the number of steps that were compared with plain training, and the shapes and types of their batches
    checked_steps: int = 0
    checked_forms: set[Hashable] = field(default_factory=set)
    is_refused: bool = False


@dataclass(frozen=True)
class Weights:
    """The parameters and buffers of one client, and the state of its optimiser. They are never changed."""

    kind: _Kind
    values: Tensors
    #: by the name of the parameter; `STEP` is a number
    state: Mapping[str, Mapping[str, Any]]
    #: the settings of each group of the optimiser, and the names of all its options
    rules: tuple[Rule, ...]
    options: frozenset[str]

    def write(self, model: Any) -> None:
        """Copy the values into a model, which has the structure of the one that they began with."""
        module, optimizer = model.module, model.optimizer
        if not module.training:
            module.train()
        clear_gradients(optimizer)
        # FedProx takes new weights without a step for a mistake; this step is empty
        if any(step_hooks(optimizer)):
            optimizer.step()
        parts = {"module": module, "criterion": model.criterion}
        own = {name: _tensor_at(parts, name) for name in self.values}
        with torch.no_grad():
            for name, value in self.values.items():
                own[name].copy_(value)
        for group, names in zip(optimizer.param_groups, self.kind.groups, strict=True):
            for name in self.state.keys() & names:
                state, weight = dict(self.state[name]), own[name]
                steps = state.pop(STEP)
                count = {STEP: step_count(steps, group, weight)} if "betas" in group else {}
                averages = {key: torch.empty_like(weight).copy_(each) for key, each in state.items()}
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

    def __init__(self, tell: Callable[[str, str], None] = _warn) -> None:
        """`tell` gets the name of each module that cannot be stacked, and the reason."""
        self._tell = tell
        self._kinds: dict[Hashable, _Kind | None] = {}

    def start(self, model: Any) -> Weights | None:
        """Return a copy of a model's values. Return None if it cannot be stacked."""
        label = type(getattr(model, "module", model)).__qualname__
        if reason := _evident_obstacle(model):
            self._tell(label, reason)
            return None
        model.module.train()
        whole, optimizer = WithLoss(model.module, model.criterion), model.optimizer
        own = whole.tensors()
        names = {id(each): name for name, each in own.items() if each.requires_grad}
        groups = [
            [names[id(one)] for one in each["params"] if id(one) in names] for each in optimizer.param_groups
        ]
        try:
            key = _structure(whole, own), *map(tuple, groups)
            if key not in self._kinds:
                self._kinds[key] = None
                losses = Losses(whole, model.device)
                check = StackCheck(whole, [name for group in groups for name in group], model.device)
                structure = _structure(losses.example, losses.example.tensors())
                self._kinds[key] = _Kind(losses, groups, structure, check)
        except (pickle.PickleError, TypeError, AttributeError, RuntimeError) as error:
            self._tell(label, f"the module cannot be copied for a stack, which pickles it: {error}")
            return None
        if (kind := self._kinds[key]) is None or kind.is_refused:
            return None
        states = {name: optimizer.state.get(own[name]) for group in groups for name in group}
        return Weights(
            kind,
            {name: each.detach().clone() for name, each in own.items()},
            {name: {**copied(each), STEP: float(each.get(STEP, 1))} for name, each in states.items() if each},
            tuple(rule_of(optimizer, group) for group in optimizer.param_groups),
            frozenset(optimizer.param_groups[0]),
        )

    def train(self, epochs: Sequence[Epoch]) -> None:
        """Train the epochs in as few stacks as possible.

        If a stack fails, its epochs stay as they were, without `metrics`. Their models can then train them
        one after the other, so that only the client that has caused an error raises it.
        """
        stacks: dict[tuple[tuple[Rule, ...], Hashable], list[Epoch]] = defaultdict(list)
        for epoch in epochs:
            if not all(map(_is_pair, epoch.batches)):
                self._refuse(epoch, "a batch is not a pair of arrays with a row for each sample")
            if not epoch.weights.kind.is_refused and (rules := _rules(epoch)):
                stacks[rules, (epoch.weights.kind, epoch.near and epoch.near[0])].append(epoch)
        for key, alike in stacks.items():
            try:
                reason = _Stack(alike, key[0]).train()
            except (MemoryError, RuntimeError) as error:  # such as a lack of memory for the whole stack
                reason = _reason_in(error)
            if reason:
                self._refuse(alike[0], reason)

    def _refuse(self, epoch: Epoch, reason: str) -> None:
        epoch.weights.kind.is_refused = True
        self._tell(type(epoch.weights.kind.losses.example.module).__qualname__, reason)


def _rules(epoch: Epoch) -> tuple[Rule, ...] | None:
    """Return the options of the optimiser in an epoch, or None if one is not a number."""
    try:
        if unknown := epoch.options.keys() - epoch.weights.options:
            warn_of_misspelt(unknown, epoch.weights.options)
        return tuple(rule.changed(epoch.options, epoch.weights.options) for rule in epoch.weights.rules)
    except (TypeError, ValueError):  # the optimiser itself will raise it for this client
        return None


def _is_pair(batch: Any) -> bool:
    if not isinstance(batch, tuple | list) or len(batch) != 2:
        return False
    x, y = batch
    return isinstance(x, _ARRAYS) and isinstance(y, _ARRAYS) and y.ndim > 0 and x.shape[:1] == y.shape[:1]


class _Stack:
    """The epochs of clients with the same structure and the same options."""

    def __init__(self, epochs: Sequence[Epoch], rules: Sequence[Rule]) -> None:
        # clients with more batches come first, so most steps need a slice of the stack, and not a copy
        self._epochs = sorted(epochs, key=lambda epoch: -len(epoch.batches))
        self._batches = [[each for each in epoch.batches if len(each[1])] for epoch in self._epochs]
        self._kind = kind = epochs[0].weights.kind
        self._rules = {name: rule for rule, names in zip(rules, kind.groups, strict=True) for name in names}
        weights = [epoch.weights for epoch in self._epochs]
        self._means = [MeanLoss(kind.losses.criterion_with(each.values)) for each in weights]
        self._values = {
            name: self._joined([each.values[name] for each in weights]) for name in weights[0].values
        }
        self._state = {
            name: self._state_of(name, weights) for name, rule in self._rules.items() if rule.averages
        }
        anchors = [epoch.near[1] for epoch in self._epochs if epoch.near]
        self._anchors = {
            name: self._joined([one.values[name] for one in anchors]) for name in self._rules if anchors
        }
        self._mu = epochs[0].near[0] if epochs[0].near else 0.0

    def _joined(self, rows: list[torch.Tensor]) -> torch.Tensor:
        first = rows[0]
        if first.dim() != 2:
            return torch.stack(rows)
        # the gradients of linear layers have this order in memory, and a step across two orders is slow
        if all(each is first for each in rows):
            return first.mT.contiguous().repeat(len(rows), 1, 1).mT
        return torch.stack([each.mT for each in rows]).mT

    def _state_of(self, name: str, weights: Sequence[Weights]) -> Tensors:
        states, zeros = (
            [each.state.get(name, {}) for each in weights],
            torch.zeros_like(weights[0].values[name]),
        )
        own = {key: [each.get(key) for each in states] for key in self._rules[name].averages}
        return {
            STEP: torch.tensor([each.get(STEP, 0) for each in states], dtype=torch.float64),
            **{
                key: self._joined([zeros if one is None else one for one in rows])
                for key, rows in own.items()
            },
        }

    def train(self) -> str | None:
        """Train the epochs. If no such modules can be stacked, return the reason."""
        kind = self._kind
        steps = list(self._steps())
        # each epoch compares one step, and the next epoch compares a later one
        turn = kind.checked_steps % max(len(steps), 1)
        for number, members in enumerate(steps):
            check_cancelled()
            try:
                reason = self._checked_step(members, self._places_to_check(members, is_due=number == turn))
            except Exception as error:  # noqa: BLE001  # a user's module, whose client will raise it again
                return _reason_in(error) if self._works_alone(members) else None
            if reason:
                return reason
        if self._has_changed_attributes():
            return _CHANGES_ATTRIBUTES
        if self._has_changed_loss():
            return "the loss changes its own buffers, and clients may share one loss"
        self._hand_out()
        return None

    def _has_changed_attributes(self) -> bool:
        example = self._kind.losses.example
        return self._kind.structure != _structure(example, example.tensors())

    def _has_changed_loss(self) -> bool:
        for name in self._values.keys() - self._rules.keys():
            if name.startswith("criterion."):
                before = torch.stack([epoch.weights.values[name] for epoch in self._epochs])
                if not torch.equal(before, self._values[name]):
                    return True
        return False

    def _places_to_check(self, members: list[tuple[int, int]], *, is_due: bool) -> list[int]:
        """Choose the members of a step that are compared with plain training. Return their places."""
        kind = self._kind
        row, at = members[0]
        batch = self._batches[row][at]
        # the user's code may take another path for another shape, but plain layers do not
        form = _form(batch, int(kind.losses.pads(batch)))
        if kind.checked_steps < CHECKED_STEPS:
            number = min(CHECKED_CLIENTS, len(members))
        elif is_due or form not in kind.checked_forms:
            number = 1
        else:
            return []
        first = kind.checked_steps * number
        kind.checked_steps += 1
        kind.checked_forms.add(form)
        return [(first + i) % len(members) for i in range(number)]

    def _checked_step(self, members: list[tuple[int, int]], places: list[int]) -> str | None:
        """Make a step. Return a reason if its numbers are not those of plain training at these places."""
        check = self._kind.check
        expected: list[tuple[PlainStep, StepResult]] = []
        for place in places:
            step = self._plain_step(*members[place])
            result = check.run(step)
            if isinstance(result, str):
                return result
            expected.append((step, result))
        for (step, plain), stacked in zip(expected, self._step(members, places), strict=True):
            if reason := check.difference(step, plain, stacked):
                return _CHANGES_ATTRIBUTES if self._has_changed_attributes() else reason
        return None

    def _plain_step(self, row: int, at: int) -> PlainStep:
        values = {name: each[row].clone() for name, each in self._values.items()}
        return PlainStep(values, self._batches[row][at], self._before(row, at))

    def _steps(self) -> Iterator[list[tuple[int, int]]]:
        """Yield the members of each step: the rows of clients, each with the position of its batch."""
        losses = self._kind.losses
        steps: dict[tuple[float, Hashable], list[tuple[int, int]]] = defaultdict(list)
        for row, batches in enumerate(self._batches):
            for at, batch in enumerate(batches):
                if losses.pads(batch):
                    steps[at, _form(batch, 1)].append((row, at))
                    continue
                before = self._before(row, at)
                is_rest = at == len(batches) - 1 and at and len(batch[1]) != len(batches[0][1])
                # a last batch of another size waits for those of the other clients
                steps[np.inf if is_rest else at, (_form(batch), before and _form(before))].append((row, at))
        for key in sorted(steps, key=lambda key: key[0]):
            yield steps[key]

    def _before(self, row: int, at: int) -> Batch | None:
        batches = self._batches[row]
        return batches[at - 1] if at and self._kind.losses.needs_before(batches[at]) else None

    def _step(self, members: list[tuple[int, int]], places: list[int]) -> list[StepResult]:
        """Train each member on its batch. Return the numbers of the members at these places."""
        numbers = [row for row, _ in members]
        is_slice = numbers[-1] - numbers[0] == len(numbers) - 1
        rows = slice(numbers[0], numbers[-1] + 1) if is_slice else numbers
        values = {name: each[rows] for name, each in self._values.items()}
        trained = [values[name].requires_grad_() for name in self._rules]
        before = [each for member in members if (each := self._before(*member))]
        batches = [self._batches[row][at] for row, at in members]
        with SeparateEmbeddings() if self._kind.check.has_embeddings else nullcontext():
            losses, labels = self._kind.losses.of(values, batches, before)
        gradients: Sequence[torch.Tensor | None] = torch.autograd.grad(
            losses.sum(), trained, allow_unused=True
        )
        found = {name: each for name, each in zip(self._rules, gradients, strict=True) if each is not None}
        results = [step_result(losses[place], _row(found, place), _row(values, place)) for place in places]
        with torch.no_grad():
            for (name, rule), weight, gradient in zip(self._rules.items(), trained, gradients, strict=True):
                if gradient is None:
                    continue
                if self._mu:
                    gradient = gradient.add(weight - self._anchors[name][rows], alpha=self._mu)
                state = {key: each[rows] for key, each in self._state.get(name, {}).items()}
                rule.step(weight, gradient, state)
                for key in () if is_slice else state:
                    self._state[name][key][rows] = state[key]
            for name in () if is_slice else values:
                self._values[name][rows] = values[name]
        for row, loss, y in zip(numbers, losses.tolist(), labels.unbind(), strict=True):
            self._means[row].add(loss, y)
        return results

    def _works_alone(self, members: list[tuple[int, int]]) -> bool:
        """Tell whether the error of a step is one of the stack, and not of a client."""
        try:
            for row, at in members:
                self._kind.check.run(self._plain_step(row, at))
        except Exception:  # noqa: BLE001  # as in `train`
            return False
        return True

    def _hand_out(self) -> None:
        values = {name: each.unbind() for name, each in self._values.items()}
        states = {
            name: {key: each.tolist() if key == STEP else each.unbind() for key, each in state.items()}
            for name, state in self._state.items()
        }
        for row, epoch in enumerate(self._epochs):
            stepped = {name: state for name, state in states.items() if state[STEP][row]}
            state = {name: {key: each[row] for key, each in one.items()} for name, one in stepped.items()}
            own = {name: each[row] for name, each in values.items()}
            epoch.weights = replace(epoch.weights, values=own, state={**epoch.weights.state, **state})
            epoch.metrics = self._means[row].metrics()


def _reason_in(error: Exception) -> str:
    sentence = str(error).partition("\n")[0].partition(". ")[0]
    if "randomness" in sentence:
        return "the module draws random numbers, as dropout does"
    return f"torch cannot stack the module ({sentence or type(error).__name__})"


def _row(stacked: Tensors, place: int) -> Tensors:
    return {name: each[place] for name, each in stacked.items()}


def _form(batch: Batch, first: int = 0) -> Hashable:
    x, y = batch
    return x.shape[first:], y.shape[first:], type(x), type(y), x.dtype, y.dtype


def _tensor_at(parts: Mapping[str, nn.Module], name: str) -> Any:
    first, *path = name.split(".")
    return reduce(getattr, path, parts[first])


class _Structure(pickle.Pickler):
    """A pickler that writes a module without the values of its parameters and buffers.

    `within` are the local functions whose variables it is writing.
    """

    def __init__(self, file: io.BytesIO, values: Tensors, within: Sequence[Any]) -> None:
        super().__init__(file)
        self._values, self._within = values, within
        self._names = {id(value): name for name, value in values.items()}

    def reducer_override(self, part: Any) -> Any:
        if part is str:
            return NotImplemented
        if name := self._names.get(id(part)):
            if self._within:  # a copy of the module has the same function, with the weights of the original
                raise pickle.PicklingError("it has a local function or a lambda that refers to its weights")
            return str, (f"{name} {tuple(part.shape)} {part.dtype} {part.device} {part.requires_grad}",)
        if self._is_view_of_values(part):
            raise pickle.PicklingError("it holds a view of its weights")
        if isinstance(part, torch.Tensor):  # its usual form has the address of its memory
            return str, (f"{part.dtype} {part.tolist()}",)
        if not (isinstance(part, type | FunctionType) and "<" in part.__qualname__):
            return NotImplemented
        variables = []  # pickle refuses what is local
        if isinstance(part, FunctionType) and part not in self._within:
            variables = [part.__defaults__, *(cell.cell_contents for cell in part.__closure__ or ())]
        return str, (str(id(part)),), _structure(variables, self._values, (*self._within, part))

    def _is_view_of_values(self, part: Any) -> bool:
        while isinstance(part, np.ndarray):  # an array of NumPy may have the memory of a tensor
            part = part.base
        if not isinstance(part, torch.Tensor) or address_of(part) is None:
            return False
        return address_of(part) in map(address_of, self._values.values())


def _structure(module: object, values: Tensors, within: Sequence[Any] = ()) -> bytes:
    """Return bytes that are equal only for modules that differ in nothing but these tensors' values."""
    file = io.BytesIO()
    _Structure(file, values, within).dump(module)
    return file.getvalue()
