"""The hub's handlers with which a user reads the model in use, or puts another one into use.

Each may raise CallerError. The caller stores the changed queue.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace

from roleml.core.role.exceptions import CallerError
from roleml.hub.at_hub.deliveries import why_undeliverable
from roleml.hub.at_hub.hub_state import HubState, require
from roleml.hub.common.delivery import Offer
from roleml.hub.common.messages import CHUNK_BYTES


def find_model_in_use(
    hub: HubState, user: str, name: str, devices: str, labels: list[str]
) -> tuple[Offer | None, bool]:
    """Return the result of `Deliveries.model_in_use`, and True if it has first offered a new model."""
    with hub.saving, hub.as_user(user):
        has_changed = hub.deliveries.advance(hub.settings().is_user, has_new_settings=False)
        return hub.deliveries.model_in_use(user, name, devices, labels), has_changed


def read_model_in_use(hub: HubState, user: str, number: int, name: str, offset: int) -> bytes:
    """Return up to `CHUNK_BYTES` of a file of one of the caller's own offered models."""
    require(offset >= 0, "'offset' must not be negative")
    with hub.as_user(user):
        delivery = hub.deliveries.find(user, number)
    if delivery is None or name not in delivery.offer.files:
        raise CallerError(f"the model of run {number} is no longer in use; submit the run again")
    try:
        return delivery.read_piece(name, offset, CHUNK_BYTES)
    except OSError as error:
        raise CallerError(f"the hub cannot read its copy of {name} of run {number}") from error


def deliver_run(hub: HubState, user: str, number: int) -> None:
    """Put the model of a finished run into use, whether it was held back or has been replaced."""
    with hub.saving:
        with hub.as_user(user, number) as visible:
            ticket = visible[number]
            refusal = why_undeliverable(ticket, hub.settings().is_user)
            require(not refusal, f"run {number} cannot be delivered: {refusal}")
            offer_time = hub.deliveries.next_time(hub.now())
        try:
            hub.deliveries.add_again(ticket, hub.folder_of(ticket.number), offer_time)
        except ValueError as error:
            raise CallerError(f"run {number} cannot be delivered: {error}") from error
        if ticket.held_back and number not in hub.schedule.tickets:
            with suppress(OSError):  # only the text about that old run is outdated then
                hub.archive.add(replace(ticket, held_back="", held_back_codes=[]))
    hub.record_event("delivered", ticket, user, f"as {ticket.fleet.deliver_as}")
