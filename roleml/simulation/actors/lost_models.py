"""The model that a simulated client loses in a crash, so that it needs a whole one as a real client does."""

from __future__ import annotations

from roleml.core.actor.actor import Actor, mailbox_of
from roleml.core.actor.kept_payloads import NOT_KEPT
from roleml.core.role.exceptions import HandlerError
from roleml.core.role.types import Message
from roleml.core.status import StatusError
from roleml.library.rounds.transfers.sent_models import MODEL
from roleml.messaging.account import Serving
from roleml.messaging.envelope import Kind
from roleml.messaging.server import Job, Request
from roleml.shared.accounting.scopes import current_scope


def require_whole_models(actor: Actor) -> None:
    """Let each role of a restarted actor refuse tasks that count as changes, until it has got a model."""
    acceptors = mailbox_of(actor).server.accept
    accept_task = acceptors[Kind.TASK]
    roles_with_model: set[str] = set()

    def accept(request: Request) -> Job:
        role = request.target[1]
        scope = current_scope.get()
        if role not in roles_with_model and isinstance(scope, Serving) and scope.request.omitted_bytes:
            raise HandlerError(NOT_KEPT) from StatusError(NOT_KEPT)
        if isinstance(request.content, Message) and MODEL in request.content.payloads:
            roles_with_model.add(role)
        return accept_task(request)

    acceptors[Kind.TASK] = accept
