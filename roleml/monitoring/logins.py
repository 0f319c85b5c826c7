"""The actors that ignore an observer, because it lacks a broker user of its own."""

from __future__ import annotations

from collections.abc import Collection
from typing import TYPE_CHECKING, NamedTuple

from roleml.messaging.exceptions import MsgConnectionError
from roleml.messaging.rabbitmq.topology import user_of
from roleml.shared.units import some_of

if TYPE_CHECKING:  # the process of a run starts faster without the client for HTTP
    from roleml.messaging.rabbitmq.admin.management import ManagementAPI

#: The maximum number of actors to name.
MOST_NAMES = 5
REMEDY = (
    "for a hub, pass an invitation to 'roleml status' or 'roleml doctor'; otherwise, log in as an observer "
    "from 'roleml broker provision --observer NAME', and add --name NAME (for doctor, --actor NAME)"
)


class IgnoredLoginError(MsgConnectionError):
    """No actor answers the observer's login."""

    code = "RML-M016"

    def __init__(self, actors: Collection[str]) -> None:
        self.cause = describe_ignoring(actors)
        super().__init__(f"{self.cause}; {REMEDY}")


class OwnUsers(NamedTuple):
    """The actors that connect as their own broker user, and so may verify the sender of each message."""

    verifying: Collection[str] = ()
    #: actors whose connections do not tell whether they verify, such as other implementations
    unknown: Collection[str] = ()


def own_users(api: ManagementAPI, vhost: str, actors: Collection[str]) -> OwnUsers:
    """Return those of the ``actors`` that the broker lists with their own user. It lists connections late."""
    if not actors:
        return OwnUsers()
    try:
        connections = api.get("vhosts", vhost, "connections", columns=("user", "client_properties.verifies"))
    except MsgConnectionError:  # the actors are then asked
        return OwnUsers()
    verifies = {
        each.get("user"): (each.get("client_properties") or {}).get("verifies") for each in connections
    }
    listed = {actor: verifies[user] for actor in actors if (user := user_of(vhost, actor)) in verifies}
    return OwnUsers(
        verifying=[actor for actor, answer in listed.items() if answer == "yes"],
        unknown=[actor for actor, answer in listed.items() if answer is None],
    )


def describe_ignoring(actors: Collection[str]) -> str:
    """Return a sentence which says that these actors ignore the observer."""
    names = some_of(sorted(actors), MOST_NAMES)
    return f"actors with their own broker users ignore this login, even an administrator's ({names})"
