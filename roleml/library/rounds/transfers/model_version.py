"""A client's end of the option `downloads`: its actor keeps the last model, and rebuilds the next from it.

This happens before the role sees the task. So a handler, a site's rules and a secure sum get the same message
as if the whole model had been sent.
"""

from __future__ import annotations

from collections.abc import Hashable, Sequence
from dataclasses import dataclass
from typing import Any

from roleml.core.actor.kept_payloads import REFERENCE, PayloadVersion, replace_payload
from roleml.core.context import RoleInstanceID
from roleml.core.logs import warn_once
from roleml.core.role.base import Role
from roleml.core.role.types import Message
from roleml.library.rounds.transfers.change_history import (
    MOST_LINKS,
    Link,
    links_between,
    model_digest,
    with_containers,
)
from roleml.library.rounds.transfers.digest_exchange import are_digests
from roleml.library.rounds.transfers.sent_models import MODEL, KeptModels
from roleml.library.updates.model_change import changed_model
from roleml.library.updates.pipeline import StepSpec
from roleml.messaging.codec import Body, Codec, register_dataclass
from roleml.shared.accounting.payloads import payload_bytes

_PERMITTED = "_roleml_steps_for_downloads"
_PASSED_ON = "_roleml_models_of_members"


def permit_steps(role: Role, steps: Sequence[StepSpec]) -> None:
    """Let these steps decode the changes that a role gets, besides those of the library."""
    if steps:
        vars(role)[_PERMITTED] = steps


def pass_changes_on(role: Role, kept: KeptModels) -> None:
    """Give the changes that an aggregator gets to the record of its members, which train the same models."""
    vars(role)[_PASSED_ON] = kept


@register_dataclass
@dataclass(frozen=True)
class ModelVersion(PayloadVersion):
    """The hash of a task's model, and the changes that lead to it unless the task has the whole model."""

    #: A role keeps one model for each value of this, so that tests do not displace the one that it trains.
    is_only_tested: bool
    digest: str
    #: They begin at the oldest model that the client may have. A cancelled call may have brought a later one.
    links: list[Link]
    #: see `plain_containers`; a secure sum signs these types, too
    containers: list[bool]
    #: for an aggregator: the hashes of the models that clients have from the server's tests
    tested: dict[str, str]

    def __post_init__(self) -> None:
        if type(self.links) is not list or not all(isinstance(link, Link) for link in self.links):
            raise TypeError("its changes are not a list of links")
        if len(self.links) > MOST_LINKS:
            raise ValueError(f"it has more than {MOST_LINKS} changes")
        ends = [digest for link in self.links for digest in (link.before, link.after)]
        if not all(type(text) is str for text in (self.digest, *ends)) or not are_digests(self.tested):
            raise TypeError("a hash or a name is not a text")
        if type(self.containers) is not list or type(self.is_only_tested) is not bool:
            raise TypeError("its description of the model is invalid")

    def slot(self, caller: RoleInstanceID) -> Hashable:
        return self.is_only_tested

    def restore(self, role: Role, message: Message, kept: Body | None) -> tuple[Message, Body] | None:
        if MODEL in message.payloads:
            kept = _own_copy(message.payloads[MODEL])
            payloads = {name: value for name, value in message.payloads.items() if name != REFERENCE}
            message = Message(message.args, payloads)
        else:
            try:
                kept = None if kept is None else self._rebuild(role, kept)
            except ValueError as error:
                warn_once(role.logger, f"{role.id} asks for the whole model: {error}")
                return None
            if kept is None:
                return None
            model = with_containers(Codec().decode(kept), iter(self.containers))
            message = replace_payload(message, REFERENCE, MODEL, model)
        members: KeptModels | None = vars(role).get(_PASSED_ON)
        if members is not None:
            members.take_over(self.links, payload_bytes(message.payloads[MODEL]), self.tested)
        return message, kept

    def _rebuild(self, role: Role, kept: Body) -> Body | None:
        """Return the kept model after the changes, or None if they begin elsewhere. Raises ValueError."""
        model = Codec().decode(kept)
        links = links_between(self.links, model_digest(model), self.digest)
        if links is None:
            return None
        if not links:
            return kept
        for link in links:
            model = changed_model(model, link.change, role, vars(role).get(_PERMITTED, ()))
        if model_digest(model) != self.digest:
            raise ValueError("the changes have not led to the model of the server")
        return _own_copy(model)


def _own_copy(model: Any) -> Body:
    """Return a copy of a model that no handler can change. That of a large model is in a file."""
    return Codec().encode(model).on_disk().snapshot()
