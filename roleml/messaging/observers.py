"""The names of observers: the temporary actors of commands such as `roleml status`.

A person has one name and one broker user, but runs several commands at once. If ``alice`` is in use, the next
observer is the *session* ``alice.@1f2e3d4c``. A session has its own queues, presence and subscriptions. Their
names begin like those of ``alice``, so her permissions cover them. Handlers see ``alice`` as the caller.
"""

from __future__ import annotations

import re
import secrets

#: The role through which an observer calls and subscribes.
OBSERVER_ROLE = "cli"
#: The role through which a recording subscribes to metrics.
RECORDER_ROLE = "recorder"

_SESSION = re.compile(r"([^.]+)\.@[0-9a-f]{8}")


def new_session(owner: str) -> str:
    """Return the name of a further actor that acts for ``owner``."""
    return f"{owner}.@{secrets.token_hex(4)}"


def owner_of(actor: str) -> str:
    """Return the name for which a session acts. Any other name is returned unchanged."""
    return session[1] if "@" in actor and (session := _SESSION.fullmatch(actor)) else actor
