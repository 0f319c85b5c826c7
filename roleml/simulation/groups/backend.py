"""The backend through which a `ClientPool` reaches clients that group trainers stand for."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Callable, Collection, Mapping
from functools import cached_property, partial
from typing import Any

from roleml.core.context import RoleInstanceID
from roleml.core.role.base import Role
from roleml.core.role.types import Message
from roleml.library.rounds.backend import Invocation, Messages, Notify, PoolBackend
from roleml.shared.accounting.payloads import payload_bytes
from roleml.shared.executors import shared_pool
from roleml.simulation.groups.group_call import GroupCall, SummablePayloads
from roleml.simulation.groups.lifeline import Lifeline

#: the size of one number in an exact sum
_EXACT_BYTES = 16
#: A group in the server's process sends no larger sum. Its copies would raise the peak memory noticeably.
MOST_LOCAL_SUM_BYTES = 8_000_000


class Placement(dict[str, RoleInstanceID], PoolBackend):
    """The group trainer of each client, by the client's name, and the pools' backend that calls them."""

    #: the group trainers that are in another process than their callers
    away: Collection[RoleInstanceID] = ()
    #: the training samples of each client, if they are known and may decide the order of the clients
    samples: Mapping[str, int] | None = None

    @cached_property
    def lifelines(self) -> dict[RoleInstanceID, Lifeline]:
        """The lifeline of each group trainer that is on another machine."""
        return {}

    def is_actor(self, client: RoleInstanceID) -> bool:
        return client[0] not in self

    def call(
        self, role: Role, channel: str, messages: Messages, key: str, notify: Notify
    ) -> Mapping[RoleInstanceID, Invocation]:
        messages_by_group: dict[RoleInstanceID | None, dict[RoleInstanceID, Message]] = {}
        for client, message in messages.items():
            messages_by_group.setdefault(self.get(client[0]), {})[client] = message
        invocations: dict[RoleInstanceID, Invocation] = {}
        for group, group_messages in messages_by_group.items():
            if group is None:  # these clients are actors
                invocations.update(super().call(role, channel, group_messages, key, notify))
            else:
                call = GroupCall(role, group, partial(notify, group), self.lifelines.get(group))
                invocations.update(call.begin(channel, self._largest_first(group_messages), key))
        return invocations

    def _largest_first(self, messages: Messages) -> Messages:
        """Sort clients that compute side by side, so that no large one runs alone at the end of a round."""
        samples = self.samples
        if not samples or shared_pool().limit in (None, 1):
            return messages
        clients = sorted(messages, key=lambda client: -samples.get(client[0], 0))
        return {client: messages[client] for client in clients}

    def allow_sums(
        self, requests: Messages, arrays: Mapping[str, Any], get_terms: Callable[[], Mapping[str, Any] | None]
    ) -> Messages:
        groups = self._groups_whose_sum_pays(requests, arrays)
        if not groups:
            return requests
        terms = get_terms()
        if terms is None:
            return requests
        distinct = {id(message.payloads): message.payloads for message in requests.values()}
        marked = {identity: SummablePayloads(payloads, terms) for identity, payloads in distinct.items()}
        summable = dict(requests)
        for client, message in requests.items():
            if self.get(client[0]) in groups:
                summable[client] = Message(message.args, marked[id(message.payloads)])
        return summable

    def _groups_whose_sum_pays(self, requests: Messages, arrays: Mapping[str, Any]) -> set[RoleInstanceID]:
        """Return the groups whose exact sum of these arrays is at most as large as their single updates."""
        sum_bytes = _EXACT_BYTES * sum(math.prod(getattr(array, "shape", ())) for array in arrays.values())
        update_bytes = payload_bytes(arrays)
        groups = set()
        for group, client_count in Counter(self.get(client[0]) for client in requests).items():
            if group is None or client_count * update_bytes < sum_bytes:
                continue
            if group in self.away or sum_bytes <= MOST_LOCAL_SUM_BYTES:
                groups.add(group)
        return groups
