"""Roles, actors, and the builders that make them from configurations.

- `context.py` has an actor's relationships, and `executions.py` the handlers that a role is running.
- `status.py` has a role's status, which decides whether a handler may start.
- `role/` is the API for role authors.
- `actor/` handles calls, delivers events, and starts and stops roles.
- `builders/` defines the keys of a configuration, and creates an actor from it.
- `advisories.py` guards searches of the user's objects for a note or warning. It logs a failure instead of
  stopping the run, so privacy guards and caveats must not use it.
"""

from __future__ import annotations

from roleml.shared import pretrained_loading, start_method

start_method.fork_by_default()
pretrained_loading.serialise_loading()
