"""The broker that `roleml hub init` prepares: its addresses, its authority, and the study's users on it."""

from __future__ import annotations

import argparse
import getpass
import os
import re
import shlex
import sys
from collections.abc import Collection
from dataclasses import dataclass, replace
from pathlib import Path
from urllib.parse import urlencode, urlsplit

from roleml.cli.broker.load import ADMIN_PASSWORD, require_topic_permissions
from roleml.cli.broker.updown import default_folder, running_broker
from roleml.cli.hub.membership import Membership
from roleml.hosting.launch import chosen_broker
from roleml.hub.common.messages import HUB
from roleml.messaging.exceptions import MsgConnectionError
from roleml.messaging.rabbitmq.admin import sync_connection
from roleml.messaging.rabbitmq.admin.management import ManagementAPI
from roleml.messaging.rabbitmq.admin.passwords import read_passwords, write_passwords
from roleml.messaging.rabbitmq.admin.permissions import Provision, new_password
from roleml.messaging.rabbitmq.private.broker import PrivateBroker
from roleml.messaging.rabbitmq.private.endpoint import AUTHORITY, Endpoint
from roleml.messaging.rabbitmq.url import BrokerURL
from roleml.shared.paths import exists
from roleml.shared.usage import CommandError, reading

#: The most users in one import, so that no request of a large study reaches the timeout.
USERS_PER_IMPORT = 100
#: With more users, a small change does not list them all: that takes the broker a second for 10,000.
LARGE_STUDY = 1000
_CERTIFICATE = re.compile("-----BEGIN CERTIFICATE-----.+?-----END CERTIFICATE-----", re.DOTALL)


@dataclass(frozen=True)
class StudyBroker:
    """A broker with the study's vhost and the administrator's login."""

    #: the broker as the sites reach it
    public: BrokerURL
    #: the broker as this command reaches it; this differs only for that of `roleml broker up --host`
    local: BrokerURL
    api: ManagementAPI
    #: the PEM text of the certificate authority, or None if the URL names none
    authority: str | None

    def login(self, name: str, password: str, *, locally: bool = False) -> dict[str, str]:
        """Return the keys with which a name logs in, without anything that belongs to the administrator."""
        url = self.local if locally else self.public
        hosts = ",".join(f"[{host}]:{port}" if ":" in host else f"{host}:{port}" for host, port in url.hosts)
        kept = urlencode(
            {key: each for key, each in url.options.items() if key in ("heartbeat", "server_name")}
        )
        keys = {
            "broker": f"{url.scheme}://{name}@{hosts}/{url.vhost}{kept and '?'}{kept}",
            "password": password,
        }
        if self.authority:
            keys["authority"] = self.authority
        return keys

    def hub_login_error(self, password: str, *, locally: bool = True) -> MsgConnectionError | None:
        """Try the hub's login, and return its error if it fails."""
        url = self.local if locally else self.public
        try:
            sync_connection.connect(
                replace(url, user=f"{url.vhost}.{HUB}", given_password=password), "login"
            ).close()
        except MsgConnectionError as error:
            return error
        return None

    def has_study(self) -> bool:
        """Return True if the broker knows the hub of the study. Raises MsgConnectionError."""
        return any(user["name"] == f"{self.public.vhost}.{HUB}" for user in self.api.get("users"))

    def provision(self, members: Membership, file: Path) -> dict[str, str]:
        """Update the broker's users and the `file` of passwords, and return the password of each name.

        If a working study changes some members, the broker gets only their users. Otherwise, it gets all.

        Raises:
            CommandError: a name is not valid or belongs to another hub, or the broker does not keep topic
                permissions. Nothing was changed.
            MsgConnectionError: the broker cannot be reached, or refuses the administrator or the hub.
        """
        vhost = self.public.vhost
        stored = read_passwords(file)
        # A folder without the hub's password does not own the study's users, and must not delete them.
        is_ours = f"{vhost}.{HUB}" in stored
        revoked = {f"{vhost}.{name}" for name in (*members.removed, *members.rotated) if is_ours}
        kept = {user: password for user, password in stored.items() if user not in revoked}
        passwords = {name: kept.get(f"{vhost}.{name}") or new_password() for name in (HUB, *members.names)}
        try:
            provision = Provision(vhost, passwords, observers=members.admins, standing=passwords)
        except ValueError as error:
            raise CommandError(str(error)) from error
        if members.has_changes and len(kept) > LARGE_STUDY:
            at_broker = self._users_of_large_study(provision, members, kept, revoked)
        else:
            at_broker = self._all_users()
        staying = at_broker - revoked
        missing = [name for name in passwords if provision.user_of(name) not in staying]
        is_small_change = (
            members.has_changes
            and HUB not in missing
            and set(members.added).issubset(missing)
            and all(provision.user_of(name) in kept for name in passwords.keys() - missing)
            and self.hub_login_error(passwords[HUB]) is None
        )
        if not is_small_change:
            self._require_own_users(provision, revoked, file)
        require_topic_permissions(self.api, provision)
        for user in revoked & at_broker:
            self.api.delete("users", user)  # unlike a new password, this also ends the user's connections
        file.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        write_passwords(file, kept | {provision.user_of(name): each for name, each in passwords.items()})
        self._import_users(
            provision, missing if is_small_change else list(passwords), has_vhost=is_small_change
        )
        if error_of_login := self.hub_login_error(passwords[HUB]):
            raise error_of_login
        return passwords

    def _all_users(self) -> set[str]:
        return {user["name"] for user in self.api.get("users")}

    def _users_of_large_study(
        self, provision: Provision, members: Membership, kept: Collection[str], revoked: set[str]
    ) -> set[str]:
        """Return the study's users at the broker, assuming that those are there that need no change."""
        unknown = set(map(provision.user_of, provision.passwords)).difference(kept)
        asked = {*map(provision.user_of, [HUB, *members.added]), *revoked, *unknown}
        if len(asked) > USERS_PER_IMPORT:
            return self._all_users()
        return (set(kept) - asked) | {user for user in asked if self.api.has("users", user)}

    def _require_own_users(self, provision: Provision, revoked: set[str], file: Path) -> None:
        """Raise CommandError if the broker has one of these users with another password."""
        taken = [user for user in provision.taken(self.api.exported_users()) if user not in revoked]
        if not taken:
            return
        if provision.user_of(HUB) in taken:
            advice = "Name the folder of that hub, or choose another name for this one"
        else:
            names = ",".join(user.rpartition(".")[2] for user in taken)
            advice = f"If this folder is from a backup, give them new passwords: add --rotate {names}"
        raise CommandError(
            f"the broker already has {', '.join(taken)}, but not with the passwords in {file}; nothing was "
            f"changed. {advice}"
        )

    def _import_users(self, provision: Provision, names: list[str], *, has_vhost: bool) -> None:
        for start in range(0, len(names), USERS_PER_IMPORT):
            batch = {name: provision.passwords[name] for name in names[start : start + USERS_PER_IMPORT]}
            definitions = replace(provision, passwords=batch).definitions()
            if has_vhost or start > 0:
                del definitions["vhosts"]  # the import would download all definitions to look for it
            self.api.import_definitions(definitions)


def own_vhost(folder: Path, hub_url: BrokerURL | None, users: Collection[str]) -> str | None:
    """Return the vhost of an existing study, from the hub's URL or the `users` in its file of passwords."""
    if hub_url is not None and hub_url.vhost != "/":
        return hub_url.vhost
    vhosts = [user.removesuffix(f".{HUB}") for user in users if user.endswith(f".{HUB}")]
    if folder.resolve().name in vhosts:
        return folder.resolve().name
    return vhosts[-1] if vhosts else None


def find_broker(arguments: argparse.Namespace, vhost: str | None = None) -> StudyBroker:
    """Return the broker of --broker, of ROLEML_BROKER, or of `roleml broker up --host`, in this order.

    Unless its URL names a vhost, it has the study's `vhost`. That of a new study is the name of its folder.
    """
    url = chosen_broker(arguments.broker, "")
    management = arguments.management
    endpoint = None
    if not url.startswith(("amqp://", "amqps://")):
        folder = Path(arguments.broker).resolve() if arguments.broker else default_folder(for_sites=True)
        endpoint, url, own_management = _broker_in_folder(folder)
        management = management or own_management
    try:
        local = _administrator_url(url)
        if local.vhost == "/":
            local = replace(local, vhost=vhost or arguments.folder.resolve().name)
        api = ManagementAPI.beside(local, management, logs_in=True)
    except ValueError as error:
        raise CommandError(str(error)) from error
    public = local
    if endpoint is not None:
        options = {"cafile": local.options["cafile"]}
        public = replace(local, hosts=((endpoint.host, endpoint.port),), options=options)
    return StudyBroker(public, local, api, _authority_text(local))


def default_authority() -> str | None:
    """Return the PEM text of the authority of `roleml broker up --host`, if this user has such a broker."""
    file = default_folder(for_sites=True) / AUTHORITY
    return file.read_text(encoding="utf-8").strip() if exists(file) else None


def _broker_in_folder(folder: Path) -> tuple[Endpoint, str, str | None]:
    """Return the endpoint of a broker of --host, its administrator's URL, and that of its management."""
    endpoint = Endpoint.read(folder)
    if endpoint is None:
        raise CommandError(
            "start a broker on this machine with 'roleml broker up --host NAME', or name a RabbitMQ and its "
            "administrator, as in --broker amqps://admin@broker.example"
        )
    broker = PrivateBroker(folder)
    running = running_broker(broker)
    if running is None:
        command = shlex.join(["roleml", "broker", "up", "--host", endpoint.host, "--folder", str(folder)])
        raise CommandError(f"the broker for {endpoint} is not running; start it: {command}")
    return endpoint, broker.tls_url(endpoint), running.management


def _administrator_url(url: str) -> BrokerURL:
    """Parse a URL, and add the password from the environment or the terminal. Raises ValueError."""
    broker = BrokerURL.parse(url)
    broker.check_files()
    if urlsplit(url).password or "password_file" in broker.options:
        return broker
    password = os.environ.get(ADMIN_PASSWORD) or os.environ.get("ROLEML_BROKER_PASSWORD")
    if not password and sys.stdin.isatty():
        password = getpass.getpass(f"password of {broker.user} at the broker: ")
    return replace(broker, given_password=password or "guest")


def _authority_text(broker: BrokerURL) -> str | None:
    """Return the certificates of the URL's authority. A private key in the same file stays behind."""
    text = broker.options.get("cadata", "")
    if "cafile" in broker.options:
        file = Path(broker.options["cafile"])
        with reading(file):
            text = file.read_text(encoding="ascii", errors="replace")
    if text and broker.scheme != "amqps":
        raise CommandError("the broker URL has a certificate authority, but no TLS; write amqps://")
    return "\n".join(_CERTIFICATE.findall(text)) or None
