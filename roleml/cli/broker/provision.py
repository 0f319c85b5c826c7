"""`roleml broker provision`: creates a broker user with its permissions for each actor of an application."""

from __future__ import annotations

import argparse
import sys
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any
from urllib.parse import quote, unquote, urlsplit, urlunsplit

from roleml.cli.broker.load import ADMIN_PASSWORD, administering, apply, require_topic_permissions
from roleml.cli.command import at_least
from roleml.messaging.rabbitmq.admin.passwords import read_passwords, write_passwords
from roleml.shared.printable import strict_json
from roleml.shared.shell import set_variable
from roleml.shared.usage import CommandError

if TYPE_CHECKING:
    from roleml.cli.broker.members import Members
    from roleml.messaging.rabbitmq.admin.permissions import Provision


DEFAULT_USERS = "roleml-users.txt"

DESCRIPTION = f"""\
Prepare a RabbitMQ for the actors of an application. Each actor gets its own user, VHOST.ACTOR, which cannot
read the calls of other actors or send in their name. The command prints definitions or a script for the
broker, or applies them itself (--apply). Passwords are stored in a file that only you can read, and existing
ones are kept. The script and --apply do not change users of other applications; loading definitions replaces
them. The administrator's password comes from the URL of --apply or the environment variable
{ADMIN_PASSWORD}."""


def register(actions: Any) -> None:
    """Add `provision` to the actions of `roleml broker`."""
    provision = actions.add_parser(
        "provision", help="create users and permissions for actors", description=DESCRIPTION
    )
    add = provision.add_argument
    add(
        "configs",
        nargs="+",
        type=Path,
        metavar="CONFIG",
        help="configuration of an actor, a list of actors, a run (also in shorthand), or a hub",
    )
    add(
        "--vhost",
        metavar="NAME",
        help="vhost of the application (default: from the configured broker URL)",
    )
    add("--users", type=Path, metavar="FILE", default=Path(DEFAULT_USERS),
        help="password file (default: %(default)s)")  # fmt: skip
    add("--keys", type=Path, metavar="FOLDER",
        help="also write the keys that clients sign with in secure sums; keep existing ones")  # fmt: skip
    add(
        "--observer",
        metavar="NAME",
        action="append",
        default=[],
        help="also create a user for observing: for status, top, call and tail with --name NAME, and "
        "for the management UI",
    )
    add("--rotate", metavar="NAME", action="append", default=[],
        help="give this actor or observer a new password (and key, with --keys)")  # fmt: skip
    add("--remove", metavar="NAME", action="append", default=[],
        help="delete the user and the password of a former actor or observer")  # fmt: skip
    add(
        "--certificates",
        action="store_true",
        help="users log in with a TLS certificate instead of a password",
    )
    add("--max-queue-bytes", type=at_least(0), default=0, metavar="N",
        help="maximum backlog of a queue; further messages are rejected (default: no limit)")  # fmt: skip
    add("--format", choices=("definitions", "script", "env"), default=None,
        help="output: definitions for the broker (default), a script with rabbitmqctl, or environment "
        "variables for the actors")  # fmt: skip
    add(
        "--apply",
        metavar="URL",
        help="apply the settings through the management API at http[s]://user@host:15672",
    )
    add("--show-passwords", action="store_true", help="show passwords in the output of --format env")
    provision.set_defaults(run=run)


def run(arguments: argparse.Namespace) -> int:
    """Read the configurations, store the passwords, and then apply and print the result."""
    from roleml.cli.broker.members import read_members
    from roleml.messaging.rabbitmq.admin.permissions import Provision

    members = read_members(arguments.configs)
    members = replace(members, actors=tuple(dict.fromkeys([*members.actors, *arguments.observer])))
    vhost = _vhost(arguments, members)
    for names in (arguments.rotate, arguments.remove):  # those of users are accepted too
        names[:] = dict.fromkeys(name.removeprefix(f"{vhost}.") for name in names)
    known = {} if arguments.certificates else read_passwords(arguments.users)
    passwords = passwords_of(arguments, members, vhost, known)
    try:
        provision = Provision(
            vhost,
            passwords,
            arguments.max_queue_bytes,
            [*arguments.observer, *members.admins],
            members.standing,
        )
    except ValueError as e:
        raise CommandError(str(e)) from e
    check_rotated(arguments, provision, known)
    at_broker = users_at_broker(arguments, provision)
    former = former_actors(provision, [*known, *at_broker])
    check_removed(arguments, provision, former)
    if arguments.apply is not None:
        with administering(arguments.apply) as api:
            require_topic_permissions(api, provision)
    if arguments.keys is not None:
        write_signing_keys(arguments, members)
    if not arguments.certificates:
        remember(arguments, provision, known)
    if arguments.apply is not None:
        apply(arguments.apply, provision.definitions())
        note(f"provisioned {len(passwords)} users in vhost {vhost!r}")
        with administering(arguments.apply) as api:
            for user in set(map(provision.user_of, arguments.remove)).intersection(at_broker):
                api.delete("users", user)
    report_changes(arguments, provision, former)
    if arguments.format == "script":
        print(provision.script(arguments.rotate, arguments.remove), end="")
    elif arguments.format == "env":
        print(environment(arguments, members, provision))
    elif arguments.format == "definitions" or arguments.apply is None:
        print(strict_json(provision.definitions(), indent=1, whole=True))
    return 0


def passwords_of(
    arguments: argparse.Namespace, members: Members, vhost: str, known: dict[str, str]
) -> dict[str, str | None]:
    """Return the password of each actor, from the file or new. None means that it uses a certificate."""
    from roleml.messaging.rabbitmq.admin.permissions import new_password
    from roleml.messaging.rabbitmq.topology import user_of

    if arguments.certificates:
        return dict.fromkeys(members.actors)
    kept = {
        actor: known.get(user_of(vhost, actor)) for actor in members.actors if actor not in arguments.rotate
    }
    return {actor: kept.get(actor) or new_password() for actor in members.actors}


def former_actors(provision: Provision, users: list[str]) -> list[str]:
    """Return the actors of this application that have one of these users, but are no longer configured."""
    parts = (user.rpartition(".") for user in users)
    return sorted({actor for vhost, _, actor in parts if vhost == provision.vhost} - set(provision.passwords))


def check_rotated(arguments: argparse.Namespace, provision: Provision, known: dict[str, str]) -> None:
    """Raise CommandError if a password of --rotate cannot be changed."""
    for actor in arguments.rotate:
        if arguments.certificates:
            problem = "users with --certificates have no password; issue a new certificate instead"
        elif actor not in provision.passwords:
            problem = f"there is no such actor; name its configuration, or add --observer {actor}"
        elif provision.user_of(actor) not in known:
            problem = f"it has no password in {arguments.users}; name the right file with --users"
        elif arguments.apply is None and arguments.format == "env":
            problem = "the broker would keep the old password; add --apply URL"
        else:
            continue
        raise CommandError(f"cannot rotate {actor}: {problem}")


def check_removed(arguments: argparse.Namespace, provision: Provision, former: list[str]) -> None:
    """Raise CommandError if a user of --remove cannot be deleted."""
    users_are_known = arguments.apply is not None or not arguments.certificates
    for actor in arguments.remove:
        if actor in provision.passwords:
            problem = "it is still in a configuration or an --observer; take it out first"
        elif arguments.apply is None and arguments.format != "script":
            problem = "the broker would keep its user; add --apply URL or --format script"
        elif users_are_known and actor not in former:
            problem = (
                f"there is no user {provision.user_of(actor)}; former actors: {', '.join(former) or 'none'}"
            )
        else:
            continue
        raise CommandError(f"cannot remove {actor}: {problem}")


def report_changes(arguments: argparse.Namespace, provision: Provision, former: list[str]) -> None:
    """Name the rotated and removed users, and those that could be removed."""
    for user in map(provision.user_of, arguments.rotate):
        note(
            f"{user} has a new password{'' if arguments.apply else ' once the broker has this output'}: copy "
            f"its line of {arguments.users} to its machine. Its open connections stay; to end them: "
            f"rabbitmqctl close_all_user_connections {user} rotated"
        )
    for actor in arguments.remove:
        note(
            f"{'deleted' if arguments.apply else 'the script deletes'} the user {provision.user_of(actor)}. "
            f"Its queues stay; to delete them: roleml broker forget {actor}"
        )
    if left := [actor for actor in former if actor not in arguments.remove]:
        note(
            f"not in these configurations, but still able to log in: {', '.join(left)}. "
            "To delete a user, add --remove NAME"
        )


def users_at_broker(arguments: argparse.Namespace, provision: Provision) -> list[str]:
    """Return the users of the broker of --apply. Raises CommandError if others have users with our names."""
    if arguments.apply is None:
        return []
    with administering(arguments.apply) as api:
        users = api.exported_users()
    rotated = set(map(provision.user_of, arguments.rotate))
    taken = [user for user in provision.taken(users) if user not in rotated]
    if taken:
        login = "no password" if arguments.certificates else f"the passwords in {arguments.users}"
        raise CommandError(
            f"the broker already has {', '.join(taken)}, but not with {login}; nothing was changed. "
            "If another application has this vhost, choose another one: --vhost NAME. If the users "
            "are yours, name their file of passwords (--users), or delete them: rabbitmqctl "
            "delete_user NAME"
        )
    return [user["name"] for user in users]


def remember(arguments: argparse.Namespace, provision: Provision, known: dict[str, str]) -> None:
    """Add the passwords of the actors to the file, and delete those of removed users."""
    file, removed = arguments.users, set(map(provision.user_of, arguments.remove))
    passwords = {provision.user_of(actor): str(password) for actor, password in provision.passwords.items()}
    kept = {user: password for user, password in known.items() if user not in removed}
    write_passwords(file, kept | passwords)  # even without new passwords, to restrict who can read the file
    new = len(passwords.items() - known.items())
    note(f"passwords of {len(passwords)} actors, {new} of them new, are in {file}")


def write_signing_keys(arguments: argparse.Namespace, members: Members) -> None:
    """Give each possible client a key for secure sums, and say where the files belong."""
    from roleml.library.secure.messages import require_cryptography

    others = {*arguments.observer, *members.without_data}  # whoever has a key counts as a client
    folder, actors = arguments.keys, [actor for actor in members.actors if actor not in others]
    try:
        require_cryptography()
        from roleml.library.secure.identity import PUBLIC, write_keys

        new = write_keys(folder, actors, arguments.rotate, arguments.remove)
    except (OSError, ValueError, ModuleNotFoundError) as e:
        raise CommandError(f"cannot write --keys {folder}: {e}") from e
    note(
        f"signing keys of {len(actors)} actors, {len(new)} of them new, are in {folder}. Give each client "
        f"{PUBLIC} and its own NAME.key, in the folder that its ROLEML_KEYS names. Keep the .key files from "
        "the server and from the broker's administrator"
    )


def environment(arguments: argparse.Namespace, members: Members, provision: Provision) -> str:
    """Return the environment for the actors: one line for all of them, unless passwords are to be shown."""
    parts = urlsplit(members.broker or "amqp://localhost")
    host = parts.netloc.rpartition("@")[2]

    def line(user: str, more: str) -> str:
        query = "&".join(part for part in (parts.query, more) if part)
        url = urlunsplit((parts.scheme, f"{user}@{host}", f"/{quote(provision.vhost, safe='')}", query, ""))
        return set_variable("ROLEML_BROKER", url)

    if arguments.certificates:
        own = provision.user_of("{actor}")
        return line("{actor}", "" if "certfile" in parts.query else f"certfile={own}.pem&keyfile={own}.key")
    if not arguments.show_passwords:
        return line("{actor}", f"password_file={quote(str(arguments.users.absolute()))}")
    lines = []
    for actor, password in provision.passwords.items():
        lines += [f"# {actor}", line(f"{provision.user_of(actor)}:{quote(password or '', safe='')}", "")]
    return "\n".join(lines)


def note(text: str) -> None:
    print(text, file=sys.stderr)


def _vhost(arguments: argparse.Namespace, members: Members) -> str:
    """Return the application's vhost. Raises CommandError if the command line and the files name none."""
    vhost: str = arguments.vhost or unquote(urlsplit(members.broker or "").path[1:]) or "/"
    if vhost == "/":
        raise CommandError(
            "the application needs its own vhost: add --vhost NAME, or write it in the configured "
            "broker URL, amqp://host/NAME"
        )
    return vhost
