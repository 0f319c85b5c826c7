"""The option `downloads`: a server's model moves only by changes that can be sent compressed.

This module decides which model a round has. That never depends on the model that a client holds.
`roleml.library.rounds.transfers.sent_models` decides whether a client gets the changes or the whole model.

Tang et al., "DoubleSqueeze: Parallel Stochastic Gradient Descent with Double-Pass Error-Compensated
Compression", ICML 2019 (arXiv:1905.05957).
"""

from __future__ import annotations

import copy
import math
import zlib
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from itertools import accumulate, pairwise
from typing import Any

import numpy as np

from roleml.core.role.base import Role
from roleml.library.models.bases import Kind
from roleml.library.models.entries import Entries
from roleml.library.models.parameters import non_finite_names
from roleml.library.updates.change import Delta
from roleml.library.updates.layout import Array, Layout
from roleml.library.updates.model_change import ModelChange, changed_model, why_not_for_downloads
from roleml.library.updates.pipeline import STEPS, Pipeline, StepSpec, read_steps
from roleml.library.updates.rows import Row, concatenated, elementwise
from roleml.library.updates.step import Transfer
from roleml.shared.errors import option_error

Lost = Mapping[str, Array]
"""The numbers that a server's changes have left out so far, by `Layout.names`. Its checkpoint has them."""


def read_downloads(steps: Sequence[Any], updates: Sequence[StepSpec] = ()) -> list[StepSpec]:
    """Read the option `downloads` of a role whose clients send their updates with the steps `updates`.

    The step `delta` is implied, and left out of the result.

    Raises:
        ValueError: a step is not for downloads. All errors of `read_steps` are also raised.
    """
    if not isinstance(steps, list | tuple):
        raise option_error(
            "downloads", f"is {steps!r}; write a list of steps, such as [top-k, int8]", TypeError
        )
    specs = [spec for step in steps for spec in read_steps([step]) if spec.cls is not Delta]
    if steps and not specs:
        raise option_error("downloads", "has only delta, which saves nothing; add a step such as int8")
    permitted = [(spec.name, spec.arguments) for spec in updates]
    for spec in specs:
        if reason := why_not_for_downloads(spec):
            raise option_error("downloads", f"has {spec}, which is only for 'updates': {reason}; remove it")
        if spec.name not in STEPS and (spec.name, spec.arguments) not in permitted:
            raise option_error(
                "downloads",
                f"has {spec}, and clients permit a step of your own only if their updates have it; "
                "add it to 'updates', with the same options",
            )
    return read_steps(specs)


class Downloads:
    """The steps that compress the changes of one server's model."""

    def __init__(
        self,
        role: Role,
        steps: Sequence[StepSpec],
        on_change: Callable[[Any, ModelChange, Any], None],
    ) -> None:
        """
        Args:
            steps: the result of `read_downloads`.
            on_change: gets the parameters before each change, the change, and the parameters after it.
        """
        self._role = role
        self.pipeline = Pipeline(steps, of_changes=True)
        self._on_change = on_change

    def next_model(
        self, model: Any, proposed: Any, lost: Lost, entries: Entries, number: int
    ) -> tuple[Any, Lost]:
        """Move `model` towards `proposed` plus `lost`, by a compressed change. Return it, and the rest.

        `number` is the round, from which the steps draw their random numbers.

        Raises:
            ValueError: the proposal has other shapes than the model, or numbers that are not finite.
        """
        if isinstance(model, Mapping):  # a frozen weight joins the model once a client has changed it
            model = {name: model.get(name, value) for name, value in proposed.items()}
        untrained = _uncompressed(model, entries)
        layout = Layout(model, untrained)
        if not layout.size:
            return proposed, lost
        row, others = layout.split_lazily(proposed)
        wanted = _plus_lost(elementwise(np.subtract, row, layout.known), lost, layout)
        seeds = [self._role.ctx.seed, zlib.crc32(b"downloads"), number]
        transfer = Transfer(self._role, layout, random=np.random.default_rng(seeds))
        values = self.pipeline._encoded_row(wanted, transfer)
        specs = self.pipeline.specs
        steps = [{"name": spec.name, "options": spec.options, "version": spec.cls.version} for spec in specs]
        change = ModelChange(steps, untrained, values, transfer.extras, copy.deepcopy(others))
        # a model may adopt the arrays of the result, while the change waits for absent clients
        after = changed_model(model, replace(change, others=others), self._role, specs)

        # A model with few bits rounds the decoded change once more, and that part must not vanish either.
        moved = elementwise(np.subtract, Layout(after, untrained).known, layout.known)
        rest = _by_name(elementwise(np.subtract, wanted, moved), layout)
        self._on_change(model, change, after)
        return after, {**lost, **rest}


def with_lost(params: Any, lost: Lost, entries: Entries) -> Any:
    """Return parameters plus all that the changes have left out, for a server that reports to another."""
    layout = Layout(params, _uncompressed(params, entries))
    return layout.join(_plus_lost(layout.known, lost, layout), layout.others)


def _plus_lost(row: Row, lost: Lost, layout: Layout) -> Row:
    """Return the sum of a row and the lost numbers of its arrays."""
    zero = np.zeros((), row.dtype)
    arrays = [
        lost.get(name, np.broadcast_to(zero, math.prod(shape)))
        for name, shape in zip(layout.names, layout.shapes, strict=True)
    ]
    return elementwise(np.add, row, concatenated(arrays, row.dtype))


def _by_name(row: Row, layout: Layout) -> Lost:
    """Return the part of a row for each of its arrays."""
    bounds = pairwise([0, *accumulate(map(math.prod, layout.shapes))])
    return {name: row[start:end] for name, (start, end) in zip(layout.names, bounds, strict=True)}


def _uncompressed(model: Any, entries: Entries) -> dict[str, Kind]:
    """Return the kinds of the floats that travel whole. Infinities, as in a mask, have no difference."""
    masks: dict[str, Kind] = dict.fromkeys(sorted(non_finite_names(model)), "other")
    return masks | entries.untrained(model)
