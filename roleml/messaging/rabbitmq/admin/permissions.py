"""Broker users and minimal permissions for the actors of an application.

Each application has its own vhost. Users belong to the whole broker, so their names are ``<vhost>.<actor>``.

An actor has full access to its own queues ``q.<actor>.*`` and exchanges ``x.<actor>.*``. It can send calls to
all actors (``rml.call``), announce itself (``rml.presence``), and subscribe to the events (``x.*``) and the
presence of all actors. It cannot read the calls of others, or send messages in their name. This module is
pure: no sockets, no files.
"""

from __future__ import annotations

import base64
import hashlib
import json
import re
import secrets
import shlex
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass
from typing import Any

from roleml.messaging.rabbitmq import topology

MAX_CONNECTIONS, MAX_CHANNELS = 8, 64
#: The limits of an observer are this many times higher, since a person runs several commands at once.
OBSERVER_FACTOR = 8
RESERVED_PREFIXES = ("rml", "amq")
_NAME = re.compile(r"[A-Za-z0-9_-]{1,64}")
#: Names of vhosts. All characters must be valid in a password file and in a URL.
_APPLICATION = re.compile(r"[A-Za-z0-9_.-]{1,128}")

#: The default limit for the bytes in a queue: 0 means no limit.
UNLIMITED = 0


@dataclass(frozen=True)
class TopicGrant:
    """Permissions for a topic exchange: the routing keys of published messages, and of bindings."""

    exchange: str
    write: str
    read: str


@dataclass(frozen=True)
class Grant:
    """The permissions of a user, as regular expressions for the names of queues and exchanges."""

    configure: str
    write: str
    read: str
    topics: tuple[TopicGrant, ...]


def grant_of(actor: str) -> Grant:
    """Return the permissions of an actor's user.

    Raises:
        ValueError: the name is not valid.
    """
    _check_name(actor)
    own = rf"(q|x)\.{actor}\..+"
    # Only the actor itself may write to its dead-letter queue and to its queue for last wills.
    anyone = r"to\.[^.*#]+\.(?!@(dead$|wills\.))[^*#]+"
    will = topology.presence_key(actor, "lost").replace(".", r"\.")
    return Grant(
        configure=f"^{own}$",
        write=rf"^(rml\.(call|presence)|{own})$",
        read=rf"^(rml\.(call|presence)|q\.{actor}\..+|x\..+)$",
        topics=(
            TopicGrant(
                topology.CALL,
                write=rf"^({anyone}|to\.{actor}\.[^*#]+|{will})$",
                read=rf"^to\.{actor}\.[^*#]+$",
            ),
            TopicGrant(topology.PRESENCE, write=rf"^{actor}\.[a-z]+$", read=r"^[^.*#]+\.(\*|[a-z]+)$"),
        ),
    )


def new_password() -> str:
    """Return a password of 192 random bits that needs no quoting in a URL."""
    return secrets.token_urlsafe(24)


@dataclass(frozen=True)
class Provision:
    """The users of one application, which has its own vhost.

    ``passwords`` maps actors to passwords. A user with ``None`` can only log in by certificate. ``observers``
    also have access to the management pages. ``standing`` actors have their limits, for several runs.
    """

    vhost: str
    passwords: Mapping[str, str | None]
    max_queue_bytes: int = UNLIMITED
    observers: Collection[str] = ()
    standing: Collection[str] = ()

    def __post_init__(self) -> None:
        if not self.passwords:
            raise ValueError("there are no actors to create users for")
        if not _APPLICATION.fullmatch(self.vhost):
            raise ValueError(
                f"the vhost {self.vhost!r} cannot be a part of user names: choose a separate vhost for this "
                "application, with only letters, digits, '-', '_' and '.'"
            )
        for actor in self.passwords:
            _check_name(actor)

    def user_of(self, actor: str) -> str:
        return topology.user_of(self.vhost, actor)

    def taken(self, users: Iterable[Mapping[str, Any]]) -> list[str]:
        """Return the existing ``users`` that have our names, but other passwords.

        These belong to somebody else. ``users`` are those of the exported definitions, with salted hashes.
        """
        ours = {self.user_of(actor): password for actor, password in self.passwords.items()}
        hashes = {user["name"]: user["password_hash"] for user in users if user["name"] in ours}
        # The export has no fixed order, so the names are in the order of our actors.
        return [name for name in ours if name in hashes and not _opens(hashes[name], ours[name])]

    def definitions(self) -> dict[str, Any]:
        """Return the definitions for ``load_definitions``, ``import_definitions`` or the management API.

        They contain only salted hashes of the passwords.
        """
        grants = {actor: grant_of(actor) for actor in self.passwords}
        return {
            "users": [
                _user(self.user_of(actor), password, ["monitoring"] if actor in self.observers else [])
                | ({"limits": _limits(OBSERVER_FACTOR)} if actor in self.standing else {})
                for actor, password in self.passwords.items()
            ],
            "vhosts": [{"name": self.vhost}],
            "permissions": [
                {
                    "user": self.user_of(actor),
                    "vhost": self.vhost,
                    "configure": grant.configure,
                    "write": grant.write,
                    "read": grant.read,
                }
                for actor, grant in grants.items()
            ],
            "topic_permissions": [
                {
                    "user": self.user_of(actor),
                    "vhost": self.vhost,
                    "exchange": topic.exchange,
                    "write": topic.write,
                    "read": topic.read,
                }
                for actor, grant in grants.items()
                for topic in grant.topics
            ],
            **self._exchanges(),
            "policies": self._policies(),
        }

    def script(self, rotated: Collection[str] = (), removed: Collection[str] = ()) -> str:
        """Return a shell script for the broker's machine, which calls rabbitmqctl. It has hashed passwords.

        Existing users keep their passwords, since they may belong to somebody else. Only the users of
        ``rotated`` actors get new ones. The users of ``removed`` actors are deleted.
        """
        definitions = self.definitions()
        replaced = {self.user_of(actor) for actor in rotated}
        lines = [
            f"{'replace' if user['name'] in replaced else 'add'} {user['name']} {json.dumps(user)}"
            for user in definitions.pop("users")
        ]
        shared = shlex.quote(json.dumps(definitions).removesuffix("}"))
        deletions = [
            f"if exists {user}; then ctl delete_user {user}; fi"
            for user in (shlex.quote(self.user_of(actor)) for actor in removed)
        ]
        return "\n".join(
            [_SCRIPT_HEAD.rstrip(), *lines, "END", *deletions, f"shared={shared}", _SCRIPT_IMPORT]
        )

    def _exchanges(self) -> dict[str, Any]:
        types = dict.fromkeys((topology.CALL, topology.PRESENCE), "topic")
        types |= dict.fromkeys(map(topology.waiting_exchange, self.passwords), "headers")
        return {
            "exchanges": [
                {
                    "name": name,
                    "vhost": self.vhost,
                    "type": exchange_type,
                    "durable": True,
                    "auto_delete": False,
                    "internal": False,
                    "arguments": {},
                }
                for name, exchange_type in types.items()
            ]
        }

    def _policies(self) -> list[dict[str, Any]]:
        if self.max_queue_bytes == UNLIMITED:
            return []
        # The default would silently drop the oldest message. This setting refuses the new one instead.
        definition = {"max-length-bytes": self.max_queue_bytes, "overflow": "reject-publish"}
        return [
            {
                "vhost": self.vhost,
                "name": "rml-limits",
                "pattern": r"^q\.",
                "apply-to": "queues",
                "definition": definition,
                "priority": 0,
            }
        ]


def password_hash(password: str, salt: bytes | None = None) -> str:
    """Return RabbitMQ's hash of a password: base64 of four bytes of salt, and the SHA-256 of both."""
    salt = secrets.token_bytes(4) if salt is None else salt
    return base64.b64encode(salt + hashlib.sha256(salt + password.encode()).digest()).decode()


def _opens(stored: str, password: str | None) -> bool:
    """Return true if a password matches the stored hash. None means that the user has no password."""
    if password is None or not stored:
        return password is None and not stored
    return secrets.compare_digest(stored, password_hash(password, base64.b64decode(stored)[:4]))


def _check_name(actor: str) -> None:
    if not _NAME.fullmatch(actor):
        raise ValueError(f"{actor!r} is not a valid actor name: use at most 64 letters, digits, '-' and '_'")
    if actor.startswith(RESERVED_PREFIXES):
        raise ValueError(
            f"{actor!r} is not a valid actor name: {' and '.join(RESERVED_PREFIXES)} are reserved prefixes"
        )


def _limits(factor: int) -> dict[str, int]:
    return {"max-connections": factor * MAX_CONNECTIONS, "max-channels": factor * MAX_CHANNELS}


def _user(name: str, password: str | None, tags: list[str]) -> dict[str, Any]:
    return {
        "name": name,
        "password_hash": "" if password is None else password_hash(password),
        "hashing_algorithm": "rabbit_password_hashing_sha256",
        "tags": tags,
        "limits": _limits(OBSERVER_FACTOR if "monitoring" in tags else 1),
    }


_SCRIPT_HEAD = """\
#!/bin/sh
# Creates the users and permissions of a RoleML application on the RabbitMQ node of this machine. It can be
# run repeatedly.
set -eu
ctl() { "${RABBITMQCTL:-rabbitmqctl}" --quiet "$@"; }

# rabbitmqctl of RabbitMQ 4 cannot read standard input. As root, it switches to another user, who must be able
# to read the file. The file has only salted hashes of passwords.
file=$(mktemp)
trap 'rm -f "$file"' EXIT
chmod 644 "$file"

existing=$(ctl list_users)
exists() { printf '%s\\n' "$existing" | cut -f1 | grep -qxF -e "$1"; }
users=
while read -r action name user; do
    if [ "$action" = add ] && exists "$name"; then
        echo "user $name exists, and keeps its password" >&2
    else
        users="${users:+$users, }$user"
    fi
done <<'END'
"""

_SCRIPT_IMPORT = """\
printf '%s, "users": [%s]}' "$shared" "$users" > "$file"
ctl import_definitions "$file"
"""
