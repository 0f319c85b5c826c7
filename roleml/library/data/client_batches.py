"""The batches of many simulated clients, whose data and options are checked once for all of them."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, NamedTuple

from roleml.core.actor.element_recipe import ShortcutConstructor
from roleml.library.data.batching.batches import Batches
from roleml.library.data.common.options import SHUFFLED_AS
from roleml.library.data.data import batches
from roleml.library.data.divided_data import Data
from roleml.shared.collections.nested import are_equal_plain_values


class _Reading(NamedTuple):
    #: the arguments of `batches`, with None in place of the client
    arguments: Mapping[str, Any]
    data: Data


class ClientBatches(ShortcutConstructor):
    """The constructor `data` for one element of a group's clients. Any thread may use it.

    The first client reads the data. Each client with the same arguments then only selects its samples.
    """

    def __init__(self) -> None:
        self._last: _Reading | None = None

    def __call__(self, **arguments: Any) -> Batches:
        data = self._data_for(arguments)
        if data is not None:
            return _batches_from(data, arguments)
        own = batches(**arguments)
        data = own.dataset.data
        source = arguments.get("source")
        if data is None or (isinstance(source, Data) and type(source) is not Data):
            return own  # a subclass may make its shares in any way
        if (
            arguments.get("client") is not None
            and SHUFFLED_AS not in arguments
            and not data.source.is_streamed
        ):
            self._last = _Reading({**arguments, "client": None}, data)
        return own

    def construct_without_generators(self, arguments: Mapping[str, Any]) -> Batches | None:
        data = self._data_for(arguments)
        if data is None:
            return None
        runs_user_code = data.source.may_change or data.options.transforms or data.options.augment
        return None if runs_user_code else _batches_from(data, arguments)

    def _data_for(self, arguments: Mapping[str, Any]) -> Data | None:
        """Return the data of an earlier client, if its arguments were the same apart from `client`."""
        last = self._last
        if last is None or arguments.get("client") is None:
            return None
        if are_equal_plain_values({**arguments, "client": None}, last.arguments):
            return last.data
        return None


def _batches_from(data: Data, arguments: Mapping[str, Any]) -> Batches:
    return data.batches(arguments.get("part", "train"), arguments["client"])
