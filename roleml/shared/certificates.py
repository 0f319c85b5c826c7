"""The end dates and key usage of X.509 certificates (RFC 5280, 4.1). `ssl` does not tell them for a file."""

from __future__ import annotations

import base64
import re
from datetime import UTC, datetime
from pathlib import Path
from typing import NamedTuple

_PEM = re.compile(rb"-----BEGIN (?:TRUSTED )?CERTIFICATE-----([^-]*)-----END")
_VERSION, _UTC_TIME = 0xA0, 0x17
_EXTENSIONS = 0xA3
#: the encoded object identifier 2.5.29.15
_KEY_USAGE = b"\x55\x1d\x0f"


class Certificate(NamedTuple):
    """The encoded names in a certificate, and its end in seconds since 1970. Nothing is verified."""

    subject: bytes
    issuer: bytes
    ends_at: float
    has_key_usage: bool = False

    @staticmethod
    def of(der: bytes) -> Certificate:
        """Read a certificate in DER. Raises ValueError for other data."""
        (_, certificate), *_ = _values(der)
        (_, signed), *_ = _values(certificate)
        _, _, issuer, validity, subject, *_ = [value for tag, value in _values(signed) if tag != _VERSION]
        _, (tag, end) = _values(validity)
        century = "" if tag != _UTC_TIME else "20" if end < b"50" else "19"
        date = datetime.strptime(century + end.decode(), "%Y%m%d%H%M%SZ").replace(tzinfo=UTC)
        return Certificate(subject, issuer, date.timestamp(), _KEY_USAGE in _extension_ids(signed))


def certificates_in(file: str | None) -> list[Certificate]:
    """Return the certificates in a PEM file, or none if it cannot be read. A connection reports that."""
    try:
        return parse_certificates(Path(file).read_bytes()) if file else []
    except OSError, ValueError:
        return []


def parse_certificates(pem: bytes) -> list[Certificate]:
    """Return the certificates in a PEM text, or none if it is damaged."""
    try:
        return [Certificate.of(base64.b64decode(each)) for each in _PEM.findall(pem)]
    except ValueError:
        return []


def first_end(file: str | None) -> float | None:
    """Return the end of the chain of certificates in a PEM file, or None if it is unknown."""
    return min((each.ends_at for each in certificates_in(file)), default=None)


def _extension_ids(signed: bytes) -> list[bytes]:
    """Return the object identifier of each extension in the signed part of a certificate."""
    identifiers = []
    for _, extensions in _values(dict(_values(signed)).get(_EXTENSIONS, b"")):
        for _, extension in _values(extensions):
            (_, identifier), *_ = _values(extension)
            identifiers.append(identifier)
    return identifiers


def _values(der: bytes) -> list[tuple[int, bytes]]:
    """Split DER into the tags and contents of its values."""
    values = []
    while der:
        tag, size = der[:2]
        start = 2
        if size > 0x7F:  # the number of bytes that hold the size
            start += size & 0x7F
            size = int.from_bytes(der[2:start], "big")
        values.append((tag, der[start : start + size]))
        der = der[start + size :]
    return values
