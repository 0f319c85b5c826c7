"""The name and the broker URL of a device, a user or the hub."""

from __future__ import annotations

import os
import re
import socket
from urllib.parse import quote, unquote, urlsplit

from roleml.core.context import check_name
from roleml.hosting.launch import chosen_broker
from roleml.messaging.transport import check_url
from roleml.shared.usage import CommandError

__all__ = ["login", "with_host"]

_FILES = re.compile("(?<=[?&])(password_file|cafile|certfile|keyfile)=([^&]+)")


def login(broker: str | None, name: str | None = None) -> tuple[str, str]:
    """Return the name to act under, and a URL that works in any working directory.

    By default, the name is the user of the URL. In ``amqps://north@host/study``, that user stands for
    ``study.north``, as `roleml broker provision` names it. ``{host}`` in a name is the machine's name.

    Raises:
        CommandError: the URL or the name is missing or wrong.
    """
    url = chosen_broker(broker, "")
    if not url.startswith(("amqp://", "amqps://")):
        raise CommandError("name the hub's RabbitMQ with --broker amqp://NAME@host/vhost, or ROLEML_BROKER")
    url = _FILES.sub(lambda found: f"{found[1]}={quote(os.path.abspath(unquote(found[2])), '/{}')}", url)
    try:
        check_url(url)
        parts = urlsplit(url)
        vhost, user = unquote(parts.path[1:]), unquote(parts.username or "")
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


def with_host(name: str) -> str:
    """Replace ``{host}`` by the machine's name."""
    return name.replace("{host}", re.sub(r"[^\w-]", "-", socket.gethostname()))
