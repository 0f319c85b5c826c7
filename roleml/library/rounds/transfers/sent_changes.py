"""A server's end of the option `downloads`: each client gets the changes since the model that it holds.

A client that is new, or too far behind, gets the whole model. So does one that refuses the changes, in a
second call. A simulated client always gets the whole model, but only the bytes that a real one needs count.

A training counts the changes since the client's last training, even if a test has brought them already. So
tests do not change the cost of a run.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, NamedTuple

from roleml.core.actor.calls import Invocation
from roleml.core.actor.kept_payloads import REFERENCE, replace_payload
from roleml.core.context import RoleInstanceID
from roleml.core.logs import warn_once
from roleml.core.role.base import Role
from roleml.core.role.exceptions import HandlerError
from roleml.core.role.types import Message
from roleml.library.rounds import backend
from roleml.library.rounds.backend import Messages, Notify
from roleml.library.rounds.transfers.change_history import ChangeHistory, Link, model_digest, plain_containers
from roleml.library.rounds.transfers.model_version import ModelVersion
from roleml.library.rounds.transfers.sent_models import (
    CANNOT_DECODE,
    LACKS_MODEL,
    MODEL,
    KeptModels,
    SentModels,
    is_refusal,
)
from roleml.messaging.mailbox import Mailbox
from roleml.shared.accounting.notes import LEARNING
from roleml.shared.accounting.payloads import payload_bytes
from roleml.shared.accounting.scopes import current_purpose, omitting


class _Download(NamedTuple):
    """The changes that a client needs, or None for the whole model, and the size of either."""

    links: list[Link] | None
    nbytes: int


class _Model:
    """The model in some messages. Each download of it is planned once, for all clients that need it."""

    def __init__(self, params: Any, history: ChangeHistory) -> None:
        #: empty if it cannot be kept
        self.digest = model_digest(params) or ""
        self.nbytes = payload_bytes(params)
        self._history = history
        self._downloads: dict[str | None, _Download] = {}

    def download_from(self, held: str | None) -> _Download:
        """Return the download for a client that holds the model with this hash, or no model."""
        if held not in self._downloads:
            links = self._history.between(held, self.digest)
            self._downloads[held] = _Download(links, self.nbytes if links is None else payload_bytes(links))
        return self._downloads[held]


class _OpenCall(NamedTuple):
    """The values that undo the record of a call, in case it does not arrive."""

    held: str | None
    trained: str | None
    is_whole: bool
    has_changes: bool
    #: see `Account.count_reused`
    reused_bytes: int


class SentChanges(SentModels):
    """The models in some calls of a role that sends changes, over any broker."""

    def __init__(self, role: Role, channel: str, mailbox: Mailbox, kept: KeptModels) -> None:
        super().__init__(role, channel, mailbox, kept)
        self._open: dict[RoleInstanceID, _OpenCall] = {}
        #: for each simulated client of the messages being sent, the bytes that a real one would not get
        self._unneeded_bytes: dict[tuple[str, str], int] = {}

    def call(
        self, messages: Messages, key: str, notify: Notify
    ) -> Mapping[RoleInstanceID, backend.Invocation]:
        for client in messages:
            if earlier := self._open.pop(client, None):  # the client has moved, and that call does not count
                self._reset_models(client, earlier.held, earlier.trained)
        try:
            with omitting(self._unneeded_bytes):
                tasks = super().call(messages, key, notify)
        finally:
            self._unneeded_bytes.clear()
        for client, call in self._open.items():
            if call.is_whole and client in messages and self._is_real(client):
                task = tasks.get(client)
                if isinstance(task, Invocation):  # a slow client needs one whole model, however late
                    task.complete_upload()
        return tasks

    def _without_kept_models(self, messages: Messages) -> Messages:
        kept = self._kept
        models: dict[int, _Model] = {}
        shared: dict[tuple[int, str | None], Message] = {}
        result = {}
        for client, message in messages.items():
            params = message.payloads[MODEL]
            if id(params) not in models:
                models[id(params)] = _Model(params, kept.history)
            model = models[id(params)]
            if client in kept.without_changes or not model.digest:
                continue
            held = kept.digests.get(str(client))
            # Even a simulated aggregator needs the changes themselves, to know those of its clients.
            is_simulated = not (self._is_real(client) or client in kept.exchange.for_aggregators)
            self._record_call(client, model, is_simulated=is_simulated)
            if not is_simulated:
                links = model.download_from(held).links
                upload = (id(message), None if links is None else held)
                if upload not in shared:
                    shared[upload] = self._with_version(message, model.digest, links, client)
                result[client] = shared[upload]
        others = {client: message for client, message in messages.items() if client in kept.without_changes}
        return {**result, **super()._without_kept_models(others)}

    def _record_call(self, client: RoleInstanceID, model: _Model, *, is_simulated: bool) -> None:
        """Record that a client is about to hold a model, and let the account count the right bytes."""
        name = str(client)
        held = self._kept.digests.get(name)
        trained = self._kept.trained.get(name)
        sent = counted = model.download_from(held)
        self._kept.digests[name] = model.digest
        if current_purpose.get() == LEARNING:
            counted = model.download_from(trained)
            self._kept.trained[name] = model.digest
        if is_simulated:
            sent = counted
            self._unneeded_bytes[client] = model.nbytes - sent.nbytes
        reused_bytes = counted.nbytes - sent.nbytes
        if reused_bytes:
            self._mailbox.account.count_reused(client, self._channel, reused_bytes)
        self._open[client] = _OpenCall(held, trained, sent.links is None, bool(sent.links), reused_bytes)

    def _with_version(
        self, message: Message, digest: str, links: list[Link] | None, client: RoleInstanceID
    ) -> Message:
        """Return a message with changes in place of its model, or else with the request to keep the model."""
        containers = list(plain_containers(message.payloads[MODEL]))
        tested = self._kept.exchange.for_aggregators.get(client, {})
        version = ModelVersion(self._kept.is_only_tested, digest, links or [], containers, tested)
        if links is None:
            return Message(message.args, {**message.payloads, REFERENCE: version})
        return replace_payload(message, MODEL, REFERENCE, version)

    def end_call(self, client: RoleInstanceID, error: Exception | None) -> bool:
        call = self._open.pop(client, None)
        if call is None:
            return super().end_call(client, error)
        cannot_decode = is_refusal(error, CANNOT_DECODE)
        is_refused = cannot_decode or (not call.is_whole and is_refusal(error, LACKS_MODEL))
        if cannot_decode:
            self._kept.without_changes.add(client)
            self._role.logger.warning(
                "%s gets whole models in spite of 'downloads', since it cannot decode their changes; "
                "it needs a trainer that is built on the library's",
                client,
            )
        elif is_refused:
            self._record_refusal(client)
        elif error is None and call.has_changes:
            self._kept.refusing.discard(client)
        is_lost = isinstance(error, HandlerError) and error.lost
        if is_refused:
            self._reset_models(client, None, None)
        elif is_lost:
            self._reset_models(client, call.held, call.trained)
        if call.reused_bytes and (is_refused or is_lost):
            self._mailbox.account.count_reused(client, self._channel, -call.reused_bytes)
        return is_refused

    def _record_refusal(self, client: RoleInstanceID) -> None:
        """Warn if a real client refuses changes twice in a row. A restart explains a single refusal."""
        if client in self._kept.refusing and self._is_real(client):
            warn_once(
                self._role.logger,
                f"{client} gets whole models in spite of 'downloads', since it refuses their changes; "
                "unless it has restarted each time, its log has the reason, such as a missing extra",
            )
        self._kept.refusing.add(client)

    def cancel_call(self, client: RoleInstanceID, task: object, message: Message) -> None:
        super().cancel_call(client, task, message)
        call = self._open.pop(client, None)
        if call is None or not isinstance(task, Invocation) or task.has_arrived:
            return
        is_kept_when_late = call.is_whole and self._is_real(client)
        if not is_kept_when_late:
            self._reset_models(client, call.held, call.trained)

    def _forget_model(self, client: RoleInstanceID) -> None:
        """Keep the record of a client that gets changes, since it holds its model until the next arrives."""
        if client in self._kept.without_changes:
            super()._forget_model(client)

    def _reset_models(self, client: RoleInstanceID, held: str | None, trained: str | None) -> None:
        """Set the hashes of the model that a client holds, and of that of its last training."""
        for digests, digest in ((self._kept.digests, held), (self._kept.trained, trained)):
            if digest is None:
                digests.pop(str(client), None)
            else:
                digests[str(client)] = digest
