"""`roleml hub init`: provisions a broker for a hub, and writes the hub's file and the invitations."""

from __future__ import annotations

import argparse
import getpass
import os
import re
import shlex
import sys
from collections import Counter
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any
from urllib.parse import urlencode, urlsplit

from roleml.cli.broker.load import ADMIN_PASSWORD
from roleml.cli.broker.provision import DEFAULT_USERS
from roleml.hosting.foreground import telling
from roleml.hosting.launch import chosen_broker
from roleml.shared.usage import CommandError, reading

if TYPE_CHECKING:
    from roleml.cli.parsing import Parser
    from roleml.messaging.rabbitmq.admin.management import ManagementAPI
    from roleml.messaging.rabbitmq.url import BrokerURL


DESCRIPTION = f"""\
Prepare a hub: create a broker user for the hub and for each name, and write the hub's file and an invitation
for each name into FOLDER. An invitation has the broker's address, a password, the certificate authority, and
for a site safe rules. Repeat the command to add names; the existing ones keep their passwords. The password
of the broker's administrator comes from the URL, from {ADMIN_PASSWORD}, or from the terminal."""

EPILOG = """\
example:
  roleml hub init study --broker 'amqps://admin@host?cafile=ca.pem' \\
      --devices north,south --users alice

exit codes: 0 success; 2 usage error; 3 the broker cannot be reached, or refuses"""

_LISTS = {
    "devices": "the sites, which have the data",
    "users": "who may submit runs",
    "admins": "users who see all runs, and may log in to the broker's management pages",
}
_CERTIFICATE = re.compile("-----BEGIN CERTIFICATE-----.+?-----END CERTIFICATE-----", re.DOTALL)


def register(hub: Parser) -> None:
    """Add `init` to `roleml hub`."""
    parser = hub.add_verb("init", description=DESCRIPTION, epilog=EPILOG)
    add = parser.add_argument
    add("folder", metavar="FOLDER", type=Path, help="the hub's folder, whose name is the default vhost")
    add(
        "--broker",
        metavar="URL",
        help="the broker as the sites reach it, with its administrator: amqp[s]://ADMIN@host[/vhost][?cafile=FILE]",
    )
    for name, meaning in _LISTS.items():
        add(f"--{name}", metavar="NAMES", type=_split_names, action="extend", default=[], help=meaning)
    add(
        "--device-file",
        metavar="FILE",
        type=Path,
        help="keys that add to or replace the rules of each site",
    )
    add("--management", metavar="URL", help="http[s]://host:port (default: the broker's port plus 10000)")
    parser.set_defaults(run=run, command="hub init")


@telling("roleml hub init")
def run(arguments: argparse.Namespace) -> int:
    """Check everything, then change the broker, and write the files once the hub's login works."""
    from roleml.hub.at_hub.invitations import (
        invite_device,
        invite_user,
        require_known_invitations,
        write_hub_file,
    )
    from roleml.hub.common.messages import HUB
    from roleml.messaging.rabbitmq.admin.sync_connection import connect
    from roleml.messaging.rabbitmq.admin.tls import key_usage_warning

    folder = arguments.folder
    file = arguments.folder / "hub.yaml"
    names = _merge_members(arguments, file)
    changes = _read_device_file(arguments.device_file)
    require_known_invitations(folder)
    broker, api = _administrator_login(arguments)
    authority = _authority_entry(broker)
    warning = key_usage_warning(broker)
    if warning:
        print(f"warning: {warning}", file=sys.stderr)
    passwords = _provision(api, broker.vhost, names, folder)
    connect(replace(broker, user=f"{broker.vhost}.{HUB}", given_password=passwords[HUB]), "login").close()

    def login(name: str) -> dict[str, str]:
        return {"broker": _invitation_url(broker, name), "password": passwords[name], **authority}

    hub_keys: dict[str, Any] = dict(names)
    if not file.exists():
        hub_keys["folder"] = f"roleml-{HUB}"
    if broker.proxy is not None:  # the hub runs on this machine, and each site has its own network
        hub_keys["proxy"] = broker.options["proxy"]
    write_hub_file(file, hub_keys | login(HUB))
    steps = [("on this machine", f"roleml hub {shlex.quote(str(file))}")]
    for name in dict.fromkeys(arguments.devices):
        written = invite_device(folder, name, login(name), names["devices"], changes)
        steps.append((f"on {name}", f"roleml join {written.name} --data PATH"))
    for name in dict.fromkeys([*arguments.users, *arguments.admins]):
        pages = f"{str(api).removesuffix('api')} as {broker.vhost}.{name}" if name in names["admins"] else ""
        hint = pages and f"With this password, you can watch the broker at {pages}"
        written = invite_user(folder, name, login(name), hint)
        steps.append((f"for {name}", f"roleml submit FILE --broker {written.name}"))
    print(f"wrote the hub's file and the invitations to {folder}{os.sep}")
    print("An invitation has a password, so send it in a safe way. The next steps:")
    width = max(len(place) for place, _ in steps)
    print(*(f"  {place:{width}}  {command}" for place, command in steps), sep="\n", flush=True)
    _warn_about_address(broker)
    return 0


def _split_names(text: str) -> list[str]:
    return text.replace(",", " ").split()


def _merge_members(arguments: argparse.Namespace, file: Path) -> dict[str, list[str]]:
    """Return the lists of the hub's file, with the new names."""
    from roleml.hub.common.submission import RESERVED
    from roleml.hub.site_rules.settings import HubSettings, read_settings

    before = read_settings(HubSettings, file if file.exists() else None)
    found = {
        key: list(dict.fromkeys([*(getattr(before, key) or ()), *getattr(arguments, key)])) for key in _LISTS
    }
    devices = found["devices"]
    people = dict.fromkeys([*found["users"], *found["admins"]])
    if not devices or not people:
        raise CommandError(
            "a hub needs sites and users; add names, as in --devices north,south --users alice"
        )
    for name in set(devices) & set(RESERVED):
        raise CommandError(f"a site cannot be named {name}; choose another name")
    for name, count in Counter(each.lower() for each in (*devices, *people)).items():
        if count > 1:  # some file systems ignore the case
            raise CommandError(f"{name} is named twice; give each site and each user a name of their own")
    return found


def _read_device_file(file: Path | None) -> dict[str, Any]:
    """Return the keys of --device-file. Its paths are those of the sites, and need not exist here."""
    from roleml.hub.at_hub.invitations import OF_LOGIN
    from roleml.hub.site_rules.settings import read_device_keys

    keys = {} if file is None else read_device_keys(file)
    for key in (key for key in OF_LOGIN if key in keys):
        raise CommandError(f"{file} has {key!r}, which each invitation gets from this command; remove it")
    return keys


def _administrator_login(arguments: argparse.Namespace) -> tuple[BrokerURL, ManagementAPI]:
    """Return the broker with the hub's vhost, and its management API."""
    from roleml.messaging.rabbitmq.admin.management import ManagementAPI
    from roleml.messaging.rabbitmq.url import BrokerURL

    url = chosen_broker(arguments.broker, "")
    if not url.startswith(("amqp://", "amqps://")):
        raise CommandError(
            "name a RabbitMQ and its administrator, as in --broker amqps://admin@broker.example. To start "
            "one on this machine: roleml broker up --management"
        )
    try:
        broker = BrokerURL.parse(url)
        broker.check_files()
        if not urlsplit(url).password and "password_file" not in broker.options:
            password = os.environ.get(ADMIN_PASSWORD) or os.environ.get("ROLEML_BROKER_PASSWORD")
            if not password and sys.stdin.isatty():
                password = getpass.getpass(f"password of {broker.user} at the broker: ")
            broker = replace(broker, given_password=password or "guest")
        if broker.vhost == "/":
            broker = replace(broker, vhost=arguments.folder.resolve().name)
        return broker, ManagementAPI.beside(broker, arguments.management, logs_in=True)
    except ValueError as error:
        raise CommandError(str(error)) from error


def _authority_entry(broker: BrokerURL) -> dict[str, str]:
    """Return the key `authority`, if the URL has one. A private key in the same file stays behind."""
    text = broker.options.get("cadata", "")
    if "cafile" in broker.options:
        file = Path(broker.options["cafile"])
        with reading(file):
            text = file.read_text(encoding="ascii", errors="replace")
    if text and broker.scheme != "amqps":
        raise CommandError("the broker URL has a certificate authority, but no TLS; write amqps://")
    if text:
        return {"authority": "\n".join(_CERTIFICATE.findall(text))}
    return {}


def _provision(api: ManagementAPI, vhost: str, names: dict[str, list[str]], folder: Path) -> dict[str, str]:
    """Create the broker users, and return the password of each name."""
    from roleml.hub.common.messages import HUB
    from roleml.messaging.rabbitmq.admin.passwords import read_passwords, write_passwords
    from roleml.messaging.rabbitmq.admin.permissions import Provision, new_password

    file = folder / DEFAULT_USERS
    actors = [HUB, *(name for each in names.values() for name in each)]
    known = read_passwords(file)
    passwords = {name: known.get(f"{vhost}.{name}") or new_password() for name in actors}
    try:
        provision = Provision(vhost, passwords, observers=names["admins"], standing=actors)
    except ValueError as error:
        raise CommandError(str(error)) from error
    taken = provision.taken(api.exported_users())
    if taken:
        raise CommandError(
            f"the broker already has {', '.join(taken)}, but not with the passwords in {file}; nothing was "
            "changed. Name the folder of that hub, or choose another name for this one"
        )
    folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    write_passwords(file, known | {provision.user_of(name): each for name, each in passwords.items()})
    api.import_definitions(provision.definitions())
    return passwords


def _invitation_url(broker: BrokerURL, name: str) -> str:
    """Return the URL of a name, without anything that belongs to the administrator."""
    hosts = ",".join(f"[{host}]:{port}" if ":" in host else f"{host}:{port}" for host, port in broker.hosts)
    kept = urlencode(
        {key: value for key, value in broker.options.items() if key in ("heartbeat", "server_name")}
    )
    return f"{broker.scheme}://{name}@{hosts}/{broker.vhost}{kept and '?'}{kept}"


def _warn_about_address(broker: BrokerURL) -> None:
    """Print a warning if the invitations only work on this machine, lack TLS, or lack client certificates."""
    host = broker.hosts[0][0]
    if host in ("localhost", "::1") or host.startswith("127."):
        text = f"the invitations name {host}, so they only work on this machine"
    elif broker.scheme != "amqps":
        text = "without TLS, others in the network can read passwords and messages; use amqps://"
    elif "certfile" in broker.options:
        text = "the invitations have no client certificates; if the broker needs them, add 'certfile' to each"
    else:
        return
    print(f"warning: {text}", file=sys.stderr)
