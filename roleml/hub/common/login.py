"""The name and the broker URL of a site, a user or the hub."""

from __future__ import annotations

import os
import re
import socket
from pathlib import Path
from urllib.parse import quote, unquote, urlsplit

from roleml.core.context import check_name
from roleml.hosting.launch import chosen_broker
from roleml.hub.common.formats import checked_content
from roleml.messaging.transport import check_url
from roleml.shared.usage import CommandError, reading
from roleml.shared.yaml_files import load_yaml

#: The variable with the path of a user's invitation.
INVITATION = "ROLEML_INVITATION"
_SCHEMES = ("amqp://", "amqps://")
_FILES = re.compile("(?<=[?&])(password_file|cafile|certfile|keyfile)=([^&]+)")


def login(
    broker: str | None,
    name: str | None = None,
    *,
    password: str | None = None,
    authority: str | None = None,
    proxy: str | None = None,
) -> tuple[str, str]:
    """Return the name to act under, and a URL that works in any working directory.

    By default, the name is the user of the URL. In ``amqps://north@host/study``, that user stands for
    ``study.north``, as `roleml broker provision` names it. ``{host}`` in a name is the machine's name.
    ``password``, ``authority`` and ``proxy`` are those of `Settings`, for a URL without its own.

    Raises:
        CommandError: the URL or the name is missing or wrong.
    """
    url = chosen_broker(broker, "")
    if not url.startswith(_SCHEMES):
        raise CommandError(
            "name the file that 'roleml hub init' has written for you, NAME.invitation or hub.yaml. Without "
            "one, name the hub's RabbitMQ with --broker amqp://NAME@host/vhost, or ROLEML_BROKER"
        )
    url = _FILES.sub(lambda found: f"{found[1]}={quote(os.path.abspath(unquote(found[2])), '/{}')}", url)
    if authority and "cafile=" not in url:
        url = with_option(url, "cadata", authority)
    if proxy and not re.search("[?&]proxy=", url):
        url = with_option(url, "proxy", proxy)
    try:
        check_url(url)
        parts = urlsplit(url)
        if password and parts.username and not parts.password and "password_file=" not in parts.query:
            url = url.replace(f"//{parts.username}", f"//{parts.username}:{quote(password, safe='')}", 1)
        vhost = unquote(parts.path[1:])
        user = unquote(parts.username or "")
        name = name or (user or os.environ.get("ROLEML_BROKER_USER", "")).removeprefix(f"{vhost}.")
        if name in ("", "{actor}"):
            raise ValueError("the broker URL has no user: write amqp://NAME@host/vhost, or add --name NAME")
        name = check_name("actor", with_host(name))
        if user == name and vhost not in ("", "/"):
            url = url.replace(f"//{user}", "//{actor}", 1)
        check_url(url, name)
    except ValueError as error:
        raise CommandError(str(error)) from error
    return name, url


def user_login(broker: str | None, name: str | None = None) -> tuple[str, str]:
    """Return a user's name and broker URL, as `login` does.

    ``broker`` is a URL or the path of an invitation. By default, the variable `INVITATION` has that path.
    """
    broker = broker or os.environ.get(INVITATION)
    if not broker and not chosen_broker(None, "").startswith(_SCHEMES):
        raise CommandError(
            f"this command needs your login at the hub; add --broker NAME.invitation, or set {INVITATION} to "
            "the path of that file. The hub's operator sends it to you"
        )
    if not broker or "://" in broker or ("@" in broker and not os.path.isfile(broker)):  # a wrong URL
        return login(broker, name)
    file = Path(broker).expanduser()
    with reading(file):
        document = checked_content(load_yaml(file), file)
    if not isinstance(document, dict):
        document = {}
    url = document.get("broker")
    details = {key: document.get(key) for key in ("password", "authority", "proxy")}
    if not isinstance(url, str) or not all(isinstance(each, str | None) for each in details.values()):
        raise CommandError(f"{file} is not an invitation; name a file that 'roleml hub init' has written")
    return login(url, name, **details)


def with_option(url: str, name: str, value: str) -> str:
    """Add an option to the URL of a RabbitMQ. Other URLs have no options."""
    if not url.startswith("amqp"):
        return url
    return f"{url}{'&' if '?' in url else '?'}{name}={quote(value, safe='')}"


def with_host(name: str) -> str:
    """Replace ``{host}`` by the machine's name."""
    return name.replace("{host}", re.sub(r"[^\w-]", "-", socket.gethostname()))
