"""The certificates that a connection to a broker depends on."""

from __future__ import annotations

import socket

from roleml.messaging.rabbitmq.url import BrokerURL
from roleml.shared.certificates import Certificate, certificates_in, first_end

TIMEOUT_S = 3.0


def certificate_ends(url: BrokerURL) -> dict[str, float]:
    """Return the ends of certificates in seconds since 1970, by holder: nodes, authority and user.

    A node is left out if no connection to it can be opened. Its authority is only known from a ``cafile``.
    """
    if url.scheme != "amqps":
        return {}
    nodes = {f"broker {host}:{port}": shown for host, port in url.hosts if (shown := _shown(url, host, port))}
    ends = {holder: shown.ends_at for holder, shown in nodes.items()}
    if trusted := certificates_in(url.options.get("cafile")):
        # The file may also have unrelated authorities, and an old certificate beside its successor.
        issuers = {shown.issuer for shown in nodes.values()}
        used = [each for each in trusted if each.subject in issuers] or trusted
        ends[f"authority {url.options['cafile']}"] = max(each.ends_at for each in used)
    if (own := first_end(url.options.get("certfile"))) is not None:
        ends[f"user {url.user}"] = own
    return ends


def _shown(url: BrokerURL, host: str, port: int) -> Certificate | None:
    try:
        context = url.tls()
        assert context is not None
        with (
            socket.create_connection((host, port), TIMEOUT_S) as plain,
            context.wrap_socket(plain, server_hostname=url.options.get("server_name", host)) as secure,
        ):
            return Certificate.of(secure.getpeercert(binary_form=True) or b"")
    except (OSError, ValueError):
        return None
