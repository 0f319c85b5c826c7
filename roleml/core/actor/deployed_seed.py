"""The seed of a deployment, which replaces an actor's own seed while that has the deployment's roles."""

from __future__ import annotations

import random
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from roleml.core.actor import rng_state
from roleml.core.context import Context, change_seed
from roleml.core.status import Status
from roleml.shared.default_arguments import import_definitions
from roleml.shared.interfaces import Runnable

if TYPE_CHECKING:
    from roleml.core.actor.parts import Parts
    from roleml.core.actor.status import RoleStatusManager


class DeployedSeed:
    """The seeds of one actor's context, elements and global generators.

    The constructors of roles draw the numbers of a simulation, in which `random` begins alike for all actors.
    From then on, each actor needs its own numbers, or all would deliver the same samples.
    """

    def __init__(self, ctx: Context, parts: Parts, statuses: RoleStatusManager) -> None:
        self._ctx = ctx
        self._parts = parts
        #: the actor's own `ctx.seed` and `ctx.seeded`
        self.own = ctx.seed, ctx.seeded
        self.is_applied = False
        #: the seed for the work of the roles that are being built, and the last of these roles
        self._work_seed: str | None = None
        self._last_role = ""
        statuses.add_callback(Status.STARTING, self._seed_work)

    def apply(self, seed: int, roles: Mapping[str, Any], *, is_repeated: bool) -> None:
        """Seed the actor before it builds these roles. If that `is_repeated`, they work with new numbers."""
        self.is_applied = True
        self._set(seed, seeded=True)
        import_definitions({"roles": {"": roles}})  # NumPy and torch are only seeded if they are imported
        own_seed = f"{seed}/{self._ctx.profile.name}"
        with rng_state.exclusive():
            rng_state.seed(own_seed)
            random.seed(seed)
        if self._parts.checkpoints.waiting.keys().isdisjoint(roles):  # a checkpoint restores the generators
            self._work_seed = rng_state.secret_seed() if is_repeated else f"{own_seed}/run"
            self._last_role = list(roles)[-1]

    def end(self) -> None:
        """Give the actor its own seed back."""
        if self.is_applied:
            seed, seeded = self.own
            self._set(seed, seeded=seeded)
        self.is_applied = False
        self._work_seed = None

    def _set(self, seed: int, *, seeded: bool) -> None:
        change_seed(self._ctx, seed, seeded=seeded)
        self._parts.elements.seed = f"{seed}/{self._ctx.profile.name}" if seeded else None

    def _seed_work(self, name: str, _: Status) -> None:
        """Seed the generators once all roles are built, or else before the first `run()` begins."""
        if self._work_seed is None:
            return
        if name == self._last_role or isinstance(self._parts.roles[name], Runnable):
            with rng_state.exclusive():
                rng_state.seed(self._work_seed)
            self._work_seed = None
