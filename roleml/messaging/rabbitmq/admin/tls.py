"""The certificates that a connection to a broker depends on."""

from __future__ import annotations

import socket

from roleml.messaging.rabbitmq.url import BrokerURL
from roleml.shared.certificates import Certificate, certificates_in, first_end, parse_certificates

TIMEOUT_S = 3.0
#: OpenSSL's X509_V_FLAG_NO_CHECK_TIME, for which `ssl` has no name. All other checks of a chain remain.
_IGNORE_DATES = 0x200000


def certificate_ends(url: BrokerURL) -> dict[str, float]:
    """Return the ends of certificates in seconds since 1970, by holder: nodes, authority and user.

    Expired certificates are included. A node is left out if it is unreachable, or its certificate is not
    trusted. Its authority is only known from the URL.
    """
    if url.scheme != "amqps":
        return {}
    nodes = {f"broker {host}:{port}": shown for host, port in url.hosts if (shown := _shown(url, host, port))}
    ends = {holder: shown.ends_at for holder, shown in nodes.items()}
    if trusted := _authorities(url):
        # The file may also have unrelated authorities, and an old certificate beside its successor.
        issuers = {shown.issuer for shown in nodes.values()}
        used = [each for each in trusted if each.subject in issuers] or trusted
        ends[f"authority {url.options.get('cafile', 'of the broker')}"] = max(each.ends_at for each in used)
    if (own := first_end(url.options.get("certfile"))) is not None:
        ends[f"user {url.user}"] = own
    return ends


def _shown(url: BrokerURL, host: str, port: int) -> Certificate | None:
    try:
        context = url.tls()
        assert context is not None
        context.verify_flags |= _IGNORE_DATES  # this connection carries no data
        with (
            _open_socket(url, host, port) as plain,
            context.wrap_socket(plain, server_hostname=url.options.get("server_name", host)) as secure,
        ):
            return Certificate.of(secure.getpeercert(binary_form=True) or b"")
    except OSError, ValueError:
        return None


def _open_socket(url: BrokerURL, host: str, port: int) -> socket.socket:
    if url.proxy is None:
        return socket.create_connection((host, port), TIMEOUT_S)
    return url.proxy.open_tunnel(host, port, TIMEOUT_S)


def _authorities(url: BrokerURL) -> list[Certificate]:
    """Return the certificates in the URL's options `cafile` and `cadata`."""
    return certificates_in(url.options.get("cafile")) + parse_certificates(
        url.options.get("cadata", "").encode()
    )


def key_usage_warning(url: BrokerURL) -> str:
    """Return a warning with its remedy if an authority of the URL lacks the key usage, or an empty text."""
    if all(each.has_key_usage for each in _authorities(url)):
        return ""
    return (
        "a certificate authority has no key usage extension, so Python rejects it; "
        "issue it again with 'keyUsage = critical, keyCertSign, cRLSign'"
    )
