"""The names, contacts and relationships that an actor and its roles share."""

from __future__ import annotations

import logging
import os
import random
import re
import string
import sys
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from collections.abc import Set as AbstractSet
from contextlib import AbstractContextManager
from contextvars import ContextVar, Token
from dataclasses import dataclass
from functools import lru_cache
from types import MappingProxyType
from typing import Any, Literal, NamedTuple, TypedDict

from roleml.messaging.codec import register_named_tuple
from roleml.shared.collections.frozen import OrderedFrozenSet
from roleml.shared.collections.observable import ObservableTable
from roleml.shared.errors import RoleMLError
from roleml.shared.suggestions import did_you_mean, nearest

logger = logging.getLogger(__name__)

_LONGEST_NAME = 64
_NAME = re.compile(rf"[A-Za-z0-9_-]{{1,{_LONGEST_NAME}}}")
_NAME_LINES = re.compile(r"[\nA-Za-z0-9_-]*")
# Prefixes that the runtime and the broker use for their own names.
_RESERVED = ("@", "rml", "amq")


def check_name(kind: str, name: str) -> str:
    """Return the name if it is valid for an actor or role. `kind` is used in the error message.

    Names become routing keys and queue names. So they have 1 to 64 characters out of A-Z, a-z, 0-9, `_`, `-`.

    Raises:
        ValueError: the name has another form, or a prefix that is reserved for the runtime.
    """
    for prefix in _RESERVED:
        if name.startswith(prefix):
            raise ValueError(
                f"{kind} name {name!r} is reserved: names beginning with {prefix!r} belong to the runtime"
            )
    if not _NAME.fullmatch(name):
        raise ValueError(
            f"{kind} name {name!r} is not valid: use 1 to 64 letters (A-Z, a-z), digits, '_' and '-'"
        )
    return name


def check_names(kind: str, names: Sequence[str]) -> None:
    """Raise the error of `check_name` for the first invalid name. This is quick even for a million."""
    lines = "\n" + "\n".join(names)
    are_valid = (
        lines.count("\n") == len(names)
        and _NAME_LINES.fullmatch(lines)
        and all(0 < length <= _LONGEST_NAME for length in set(map(len, names)))
        and not any(f"\n{prefix}" in lines for prefix in _RESERVED)
    )
    if not are_valid:
        for name in names:
            check_name(kind, name)


#: A role's address as a plain pair: the name of its actor, and its own name.
RoleInstanceIDTuple = tuple[str, str]


@register_named_tuple
class RoleInstanceID(NamedTuple):
    """Address of one role instance. Equal to, ordered and hashed like the plain tuple of its two names."""

    actor_name: str
    instance_name: str

    @staticmethod
    def of(fullname: str) -> RoleInstanceID:
        """Parse an id written as `actor/instance`. Any other form is a `ValueError`."""
        parts = fullname.split("/")
        if len(parts) != 2:
            raise ValueError(f"{fullname!r} is not a role instance: it should read 'actor/instance'")
        return RoleInstanceID(*parts)

    def __str__(self) -> str:
        return f"{self.actor_name}/{self.instance_name}"


def as_instance(instance: object) -> RoleInstanceID:
    """Return the id, or convert a plain tuple of two names. Any other object is a `TypeError`."""
    if isinstance(instance, RoleInstanceID):
        return instance
    if isinstance(instance, tuple) and len(instance) == 2 and all(isinstance(part, str) for part in instance):
        return RoleInstanceID(*instance)
    raise TypeError(
        f"{instance!r} is not a role instance: "
        "use RoleInstanceID(actor, role) or RoleInstanceID.of('actor/role')"
    )


def are_instance_ids(values: Iterable[object]) -> bool:
    """Return True if all values are `RoleInstanceID`s already. This is quick even for a million."""
    return set(map(type, values)) <= {RoleInstanceID}


def parse_instances(spec: Iterable[str] | str, default_instance_name: str = "actor") -> list[RoleInstanceID]:
    """Parse ids written as `actor/instance`, or as `actor` for its instance with the default name.

    A single string is treated as a list of one. Items with more than one slash are left out, with a warning.
    """
    instances = []
    for item in [spec] if isinstance(spec, str) else spec:
        actor_name, *rest = item.split("/")
        if len(rest) > 1:
            logger.warning("ignoring %r: expected 'actor/instance' or 'actor'", item)
            continue
        instances.append(RoleInstanceID(actor_name, rest[0] if rest else default_instance_name))
    return instances


class _NamedSpec(TypedDict):
    name: str


class ActorProfileSpec(_NamedSpec, total=False):
    """The configuration of an `ActorProfile`."""

    address: str


@register_named_tuple
class ActorProfile(NamedTuple):
    """An actor's name and the address that it announced. Profiles are equal if their names are equal.

    The address is only for display and old configurations: messages find an actor by its name.
    """

    name: str
    address: str = ""

    def __eq__(self, other: object) -> bool:
        # Not NotImplemented: Python would then compare the tuples, which contradicts __hash__.
        return isinstance(other, ActorProfile) and self.name == other.name

    def __ne__(self, other: object) -> bool:
        return not self == other

    def __hash__(self) -> int:
        return hash(self.name)


class ActorNotFoundError(RoleMLError, LookupError):
    """No contact has this name."""

    code = "RML-R012"

    def __init__(self, name: str, known: Iterable[str] = ()) -> None:
        super().__init__(name)
        self.name = name
        self.known = tuple(known)

    def __str__(self) -> str:
        return f"actor {self.name!r} is not among the contacts{did_you_mean(self.name, self.known)}"


ContactListener = Callable[[ActorProfile], Any]


class Contacts(ObservableTable[ContactListener]):
    """The actors that were announced to this one, by name. This actor itself is not included.

    Every method holds the table's lock; `with contacts:` holds it for a block. After each `add_contact`,
    listeners are called with the profile.
    """

    def __init__(self, *initial: ActorProfile) -> None:
        super().__init__()
        self._profiles = {profile.name: profile for profile in initial}

    def add_contact(self, profile: ActorProfile) -> ActorProfile | None:
        """Add a profile, or replace the one of the same name, which is returned."""
        with self:
            old = self._profiles.get(profile.name)
            self._profiles[profile.name] = profile
            self._announce(profile)
        return old

    def remove_contact(self, name: str) -> ActorProfile | None:
        """Remove an actor, if known, and return its profile."""
        with self:
            return self._profiles.pop(name, None)

    def get_actor_profile(self, name: str) -> ActorProfile:
        with self._lock:
            if name not in self._profiles:
                raise ActorNotFoundError(name, self._profiles)
            return self._profiles[name]

    def all_actor_names(self) -> list[str]:
        with self._lock:
            return list(self._profiles)

    def all_actors(self) -> Sequence[ActorProfile]:
        """Return a snapshot, in the order in which the names were first added."""
        with self._lock:
            return tuple(self._profiles.values())


RelationshipChange = Literal["add", "remove"]
RelationshipListener = Callable[[str, RelationshipChange, tuple[RoleInstanceID, ...]], Any]

_NOBODY: AbstractSet[RoleInstanceID] = frozenset()
#: A relationship may be absent on purpose, so only a very similar name suggests a spelling mistake.
_LIKENESS = 0.8


@lru_cache(maxsize=256)  # a role may ask for an absent relationship in each call
def similar_relationship(name: str, known: tuple[str, ...]) -> str | None:
    """Return the relationship of which an unknown name seems to be a misspelling, or None."""
    candidates = [each for each in known if not _differ_on_purpose(name, each)]
    swapped = (each for each in candidates if sorted(each) == sorted(name))  # as in short words: `pere`
    return nearest(name, candidates, likeness=_LIKENESS) or next(swapped, None)


def _differ_on_purpose(name: str, other: str) -> bool:
    """Return True for names such as `group1` and `group2`, or `in_neighbour` and `out_neighbour`."""
    stem = name.rstrip(string.digits)
    if stem != name and other.rstrip(string.digits) == stem:
        return True
    words, other_words = (re.split("[-_]", each.lower()) for each in (name, other))
    rest = "".join(word for word in words if word not in other_words)
    other_rest = "".join(word for word in other_words if word not in words)
    shorter, longer = sorted((rest, other_rest), key=len)
    has_prefix = longer.endswith(shorter) and len(longer) > len(shorter) + 1  # `observer` and `server`
    return has_prefix or (rest != other_rest and nearest(rest, [other_rest]) is None)


class Relationships(ObservableTable[RelationshipListener]):
    """Named sets of role instances, as this actor sees them. Members need not exist.

    Every method holds the table's lock; `with relationships:` freezes the table for a block. A relationship
    may have several names (see `link_relationship`).

    Listeners are called as `listener(name, 'add' | 'remove', instances)`: once for every name of the
    relationship, beginning with the name used in the call. `instances` are those passed to the call, whether
    or not they were members before.

    An unknown relationship has no members. Asking for them raises LookupError if a similar name exists.
    """

    def __init__(
        self,
        initial: Mapping[str, Iterable[RoleInstanceIDTuple]] | None = None,
        initial_links: Mapping[str, str] | None = None,
        *,
        actor_name: str = "",
    ) -> None:
        """Create the table. Links (alias to original) are made in order, after the relationships."""
        super().__init__()
        self._actor_name = actor_name
        #: the relationships that exist only since a link has created them, and may be misspelt
        self._only_linked: tuple[str, ...] = ()
        # The members of each relationship under its own name, in the order added (the dict serves as an
        # ordered set). For each alias, the name it was linked to, which may be an alias, too. Every look-up
        # follows the chain of aliases, so a later link also applies to all earlier names.
        # Until a relationship changes, its snapshot takes the dict's place, which saves memory.
        self._members: dict[str, dict[RoleInstanceID, None] | OrderedFrozenSet[RoleInstanceID]] = {}
        self._links: dict[str, str] = {}
        self._views: dict[str, OrderedFrozenSet[RoleInstanceID]] = {}  # of members that have not changed
        for name, instances in (initial or {}).items():
            self._members[name] = OrderedFrozenSet(_as_instances(instances))
        for alias, original in (initial_links or {}).items():
            self.link_relationship(alias, original)

    def add_to_relationship(self, name: str, *instances: RoleInstanceIDTuple) -> None:
        """Add members, and create the relationship if necessary. Raises `ValueError` without an instance."""
        added = self._required(name, "added", instances)
        with self:
            self.declare_relationship(name)
            self._changeable_members(self._resolve(name)).update(dict.fromkeys(added))
            self._views.clear()
            self._announce_all(self.names_of(name), "add", added)

    def declare_relationship(self, name: str) -> None:
        """Create a relationship without members, unless it exists. Its name then never counts as misspelt."""
        with self:
            own = self._resolve(name)
            self._members.setdefault(own, {})
            self._only_linked = tuple(each for each in self._only_linked if each != own)

    def has_relationship(self, name: str) -> bool:
        """Return True if a relationship has this name, even one without members."""
        with self._lock:
            return self._resolve(name) in self._members

    def discard_if_unused(self, name: str) -> None:
        """Delete a relationship that has neither members nor another name."""
        with self:
            if self.names_of(name) == [name] and not self._members.get(name):
                self._members.pop(name, None)
                self._only_linked = tuple(each for each in self._only_linked if each != name)

    def remove_from_relationship(self, name: str, *instances: RoleInstanceIDTuple) -> None:
        """Remove members, and ignore instances that are not. Raises `ValueError` without an instance."""
        removed = self._required(name, "removed", instances)
        with self:
            own = self._resolve(name)
            if own in self._members:
                members = self._changeable_members(own)
                for instance in removed:
                    members.pop(instance, None)
            self._views.clear()
            self._announce_all(self.names_of(name), "remove", removed)

    def get_relationship(self, name: str) -> Iterator[RoleInstanceID]:
        """Return an iterator over a snapshot of the members; empty for an unknown relationship."""
        return iter(self.get_relationship_view(name))

    def get_relationship_view(self, name: str) -> OrderedFrozenSet[RoleInstanceID]:
        """Return an immutable snapshot of the members, in the order added; empty for an unknown relationship.

        `random.sample(view, k)` works, and chooses the same members with the same seed.
        """
        members = self.optional_members(name)
        if not members:
            self._reject_if_misspelt(name)
        return members

    def optional_members(self, name: str) -> OrderedFrozenSet[RoleInstanceID]:
        """Work like `get_relationship_view`, but never reject a name."""
        with self._lock:
            own = self._resolve(name)
            members = self._members.get(own)
            if not members:
                return OrderedFrozenSet()
            if isinstance(members, OrderedFrozenSet):
                return members
            if own not in self._views:
                self._views[own] = OrderedFrozenSet(members)
            return self._views[own]

    def get_relationship_unsafe(self, name: str) -> AbstractSet[RoleInstanceID]:
        """Return the members without a copy: later changes of the relationship change this set.

        Hold the lock (`with relationships:`) while you use it. For an unknown relationship, the set is empty
        and stays empty.
        """
        with self._lock:
            own = self._resolve(name)
            members = self._changeable_members(own).keys() if own in self._members else _NOBODY
        if not members:
            self._reject_if_misspelt(name)
        return members

    def _reject_if_misspelt(self, name: object) -> None:
        """Raise LookupError if a name leads to no relationship, but one with a similar name exists."""
        with self._lock:
            if not isinstance(name, str) or self._is_declared(name):
                return
            own_names = self.names_of(name)
            known = tuple(each for each in (*self._members, *self._links) if each not in own_names)
            pairs = ((each, similar_relationship(each, known)) for each in own_names)
            misspelt, similar = next((pair for pair in pairs if pair[1] is not None), (name, None))
        if similar is not None:
            actor = f"actor {self._actor_name}" if self._actor_name else "this actor"
            link = "" if misspelt == name else f" (it is linked as {name!r})"
            raise LookupError(
                f"{actor} has no relationship {misspelt!r}{link}; did you mean {similar!r}? If it is empty "
                f"on purpose, write '{misspelt}: []' among the actor's relationships"
            )

    def _is_declared(self, name: str) -> bool:
        """Return True if a name leads to a relationship that is more than the target of a link."""
        own = self._resolve(name)
        return own in self._members and own not in self._only_linked

    def _changeable_members(self, own_name: str) -> dict[RoleInstanceID, None]:
        """Return the dict with a relationship's members. Create it if it is missing, or only a snapshot."""
        members = self._members.get(own_name, ())
        if isinstance(members, dict):
            return members
        changeable = dict.fromkeys(iter(members))  # without `iter`, a set may be read in its own order
        self._members[own_name] = changeable
        return changeable

    def instance_belongs_to_relationship(self, instance: RoleInstanceIDTuple, name: str) -> bool:
        with self._lock:
            members = self._members.get(self._resolve(name))
            if members:
                return instance in members
        if name != "manager":  # the runtime asks every actor for this one
            self._reject_if_misspelt(name)
        return False

    def link_relationship(self, alias: str, original: str) -> None:
        """Make `alias` another name of `original`, which is created if missing.

        From now on, both names refer to the same set. Listeners are told that the members of `original` are
        added to `alias`. If both are already the same relationship, nothing happens.

        Raises:
            ValueError: `alias` already has members.
        """
        with self:
            if self._resolve(alias) == self._resolve(original):
                return
            names = self.names_of(alias)
            if self._members.get(self._resolve(alias)):
                raise ValueError(
                    f"cannot make {alias!r} another name of relationship {original!r}: {alias!r} has members "
                    f"already; remove them first, or link {original!r} to it instead"
                )
            target = self._resolve(original)
            if target not in self._members:
                self._only_linked += (target,)
            members = self._members.setdefault(target, {})
            if target != self._resolve(alias):
                self._members.pop(alias, None)
                self._links[alias] = original
                if members:
                    joined = [name for name in names if self._resolve(name) == target]
                    self._announce_all(joined, "add", tuple(members))

    def unlink_relationship(self, alias: str) -> None:
        """Undo `link_relationship`. `alias` has no members afterwards.

        Raises:
            ValueError: `alias` is not another name of a relationship.
        """
        with self:
            if alias not in self._links:
                raise ValueError(f"{alias!r} is not another name of a relationship")
            names = [each for each in self.names_of(alias) if self._leads_to(each, alias)]
            members = tuple(self._members.get(self._resolve(alias), ()))
            del self._links[alias]
            if members:
                self._announce_all(names, "remove", members)

    def _leads_to(self, name: str, alias: str) -> bool:
        while name != alias and name in self._links:
            name = self._links[name]
        return name == alias

    def names_of(self, name: str) -> list[str]:
        """Return all names of this relationship: the given one first, then its own, then its aliases."""
        with self._lock:
            own = self._resolve(name)
            names = [name, own, *(alias for alias in self._links if self._resolve(alias) == own)]
            return list(dict.fromkeys(names))

    def all_relationships(self) -> Mapping[str, OrderedFrozenSet[RoleInstanceID]]:
        """Return a snapshot of the whole table, in which an alias is listed like a relationship."""
        with self._lock:
            return {name: self.optional_members(name) for name in [*self._members, *self._links]}

    def _resolve(self, name: str) -> str:
        while name in self._links:
            name = self._links[name]
        return name

    def _announce_all(
        self, names: Iterable[str], change: RelationshipChange, instances: tuple[RoleInstanceID, ...]
    ) -> None:
        for name in names:
            self._announce(name, change, instances)

    @staticmethod
    def _required(
        name: str, verb: str, instances: Iterable[RoleInstanceIDTuple]
    ) -> tuple[RoleInstanceID, ...]:
        checked = _as_instances(instances)
        if not checked:
            raise ValueError(f"no role instance given to be {verb} (relationship {name!r})")
        return checked


def _as_instances(instances: Iterable[RoleInstanceIDTuple]) -> tuple[RoleInstanceID, ...]:
    given: tuple[Any, ...] = tuple(instances)
    if are_instance_ids(given):
        return given
    return tuple(map(as_instance, given))


# Outside of handlers, the active context in any thread is that of the actor constructed last.
_latest: Context | None = None
#: The context that is active in a block of `Context.activate`, and in handlers.
ambient_context: ContextVar[Context | None] = ContextVar("roleml_context", default=None)

# Not the `random` module's generator: drawing from that would change the application's seeded sequence.
_system_random = random.SystemRandom()


# A generated `__hash__` would look like user code that uses identities, so clients could share no model.
@dataclass(frozen=True, slots=True, eq=False)
class Context:
    """The objects and settings that the roles of one actor share, available as `self.ctx`."""

    start_time: float
    start_time_formatted: str
    workdir: str
    src: str
    seed: int
    contacts: Contacts
    relationships: Relationships
    handwaves: list[str]
    profile: ActorProfile
    #: true if `seed` was configured, and not chosen at random
    seeded: bool = False
    #: In a simulation: the trainer that answers for a client, by the client's name. It is a group trainer, or
    #: the client's own if the simulation restarts its actor after a loss. These clients count as online.
    group_trainers: Mapping[str, RoleInstanceID] = MappingProxyType({})
    #: 0 at the actor's first start in a run, and higher after each restart by a hub, `batch` or a simulation.
    #: Add it to the seed of your own generator, so that a restarted actor does not repeat its numbers.
    start_number: int = 0

    @staticmethod
    def build(
        profile: ActorProfile,
        *,
        workdir: str | os.PathLike[str] = ".",
        src: str | os.PathLike[str] | None = None,
        seed: int = -1,
        initial_relationships: Mapping[str, Iterable[RoleInstanceIDTuple]] | None = None,
        initial_relationship_links: Mapping[str, str] | None = None,
        initial_contacts: Iterable[ActorProfile] | None = None,
        initial_handwaves: Iterable[str] | None = None,
    ) -> Context:
        """Create a context, and prepare the process for it.

        This changes the working directory to `workdir`, makes `src` (by default the same) importable, and
        seeds the `random` module: with `seed`, or with a random one if that is -1. All actors of a process
        share these three settings, and the actor built last determines them. So code that depends on a path
        should use `ctx.workdir`. The application seeds numpy and torch itself, with the effective seed in
        `ctx.seed`.
        """
        start_time = time.time()
        # Both are relative to the caller's directory.
        work_path = os.path.abspath(workdir)
        source = work_path if src is None else os.path.abspath(src)
        os.chdir(work_path)
        if source not in sys.path:
            sys.path.append(source)
        effective_seed = _system_random.randrange(sys.maxsize) if seed == -1 else seed
        random.seed(effective_seed)
        return Context(
            start_time=start_time,
            start_time_formatted=time.strftime("%Y-%m-%d-%H-%M-%S", time.localtime(start_time)),
            workdir=work_path,
            src=source,
            seed=effective_seed,
            contacts=Contacts(*(initial_contacts or ())),
            relationships=Relationships(
                initial_relationships, initial_relationship_links, actor_name=profile.name
            ),
            handwaves=list(initial_handwaves or ()),
            profile=profile,
            seeded=seed != -1,
        )

    def members(self, relationship: str) -> OrderedFrozenSet[RoleInstanceID]:
        """Return a snapshot of a relationship's members, in the order added; empty for an unknown one.

        Raises:
            LookupError: the name is unknown, but a similar one exists.
        """
        return self.relationships.get_relationship_view(relationship)

    def apply_general_template(self, text: str) -> str:
        """Replace `$name` and `${name}` in a text; `$$` is a dollar sign.

        Names: `random` (an integer from 1 to 2147483647, new for each call), `timestamp` and `time` (the
        start time as seconds and as text), `workdir`, `src`, `seed`.

        Raises:
            KeyError: the name is unknown.
            ValueError: a dollar sign is not followed by a name.
        """
        values: dict[str, object] = {
            "random": _system_random.randint(1, 2**31 - 1),
            "timestamp": int(self.start_time),
            "time": self.start_time_formatted,
            "workdir": self.workdir,
            "src": self.src,
            "seed": self.seed,
        }
        try:
            return string.Template(text).substitute(values)
        except KeyError as e:
            name = str(e.args[0])
            raise KeyError(
                f"unknown name {name!r} in template {text!r}{did_you_mean(name, values)}"
            ) from None
        except ValueError as e:
            raise ValueError(
                f"template {text!r}: {e}; write $name or ${{name}}, and $$ for a dollar sign"
            ) from None

    def activate(self) -> AbstractContextManager[Context]:
        """Make this the active context in a block, and in threads that copy its context variables."""
        return _Activation(self)

    @staticmethod
    def active_context() -> Context:
        """Return the context of the actor whose handler runs here, or else of the one constructed last.

        Raises:
            RuntimeError: there is no actor yet.
        """
        context = ambient_context.get() or _latest
        if context is None:
            raise RuntimeError(
                "no context is active: construct an actor first, or pass the context explicitly"
            )
        return context

    @staticmethod
    def set_active_context(ctx: Context) -> None:
        """Make `ctx` the active context outside of handlers.

        Every actor calls this when it is constructed, except within `activate` of its own context.
        """
        global _latest
        _latest = ctx

    @property
    def is_activated(self) -> bool:
        """True within a block of `activate`."""
        return ambient_context.get() is self


def change_seed(context: Context, seed: int, *, seeded: bool) -> None:
    """Change the seed of a context for a deployment. All parts and threads of its actor hold this object."""
    object.__setattr__(context, "seed", seed)
    object.__setattr__(context, "seeded", seeded)


class _Activation(AbstractContextManager[Context]):
    # Unlike a generator, this can be entered again, and stays in effect if nobody keeps it.
    def __init__(self, context: Context) -> None:
        self._context = context

    def __enter__(self) -> Context:
        self._token: Token[Context | None] = ambient_context.set(self._context)
        return self._context

    def __exit__(self, *_: object) -> None:
        ambient_context.reset(self._token)
