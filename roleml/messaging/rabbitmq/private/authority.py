"""The certificate authority of a broker for other machines. This module needs the extra `secure`."""

from __future__ import annotations

import ipaddress
import secrets
from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from roleml.messaging.rabbitmq.private.endpoint import AUTHORITY, AUTHORITY_KEY, CERTIFICATE, CERTIFICATE_KEY
from roleml.shared.paths import exists
from roleml.shared.replacing import replace_secret
from roleml.shared.usage import CommandError

#: Each invitation has a copy of the authority, so the authority must last as long as any study.
AUTHORITY_DAYS = 30 * 365
CERTIFICATE_DAYS = 2 * 365
#: A certificate begins this much earlier, since the clock of a site may be late.
BACKDATING = timedelta(days=1)


def issue_certificate(folder: Path, hosts: Sequence[str]) -> datetime:
    """Write a new certificate for these names or addresses into a broker's folder, and return its end.

    The first call creates the authority. Later calls keep it and the broker's key, so that a running broker
    never reads a certificate and a key that do not match.

    Raises:
        CommandError: a key or the authority is damaged, or only a part of the authority is left.
    """
    if not exists(folder / AUTHORITY) and not exists(folder / CERTIFICATE):
        _create_authority(folder)
    if not exists(folder / CERTIFICATE_KEY):
        _create_key(folder / CERTIFICATE_KEY)
    try:
        authority = x509.load_pem_x509_certificate((folder / AUTHORITY).read_bytes())
        signer = _read_key(folder / AUTHORITY_KEY)
        key = _read_key(folder / CERTIFICATE_KEY)
    except (FileNotFoundError, ValueError, TypeError) as error:
        raise CommandError(
            f"{AUTHORITY} or a key in {folder} is missing or damaged; restore it from a backup. To begin "
            "with a new authority, which all sites then need, delete the .pem and .key files there"
        ) from error
    certificate = (
        _unsigned_certificate(_common_name("RoleML broker"), authority.subject, key, CERTIFICATE_DAYS)
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH]), critical=False)
        .add_extension(x509.SubjectAlternativeName(map(_alternative_name, hosts)), critical=False)
        .add_extension(
            x509.AuthorityKeyIdentifier.from_issuer_public_key(signer.public_key()), critical=False
        )
        .sign(signer, hashes.SHA256())
    )
    replace_secret(folder / CERTIFICATE, certificate.public_bytes(serialization.Encoding.PEM))
    return min(certificate.not_valid_after_utc, authority.not_valid_after_utc)


def _create_authority(folder: Path) -> None:
    key = _create_key(folder / AUTHORITY_KEY)
    name = _common_name(f"RoleML authority {secrets.token_hex(4)}")
    usage = x509.KeyUsage(
        key_cert_sign=True,
        crl_sign=True,
        digital_signature=False,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        encipher_only=False,
        decipher_only=False,
    )
    authority = (
        _unsigned_certificate(name, name, key, AUTHORITY_DAYS)
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .add_extension(usage, critical=True)
        .sign(key, hashes.SHA256())
    )
    replace_secret(folder / AUTHORITY, authority.public_bytes(serialization.Encoding.PEM))


def _unsigned_certificate(
    subject: x509.Name, issuer: x509.Name, key: ec.EllipticCurvePrivateKey, days: int
) -> x509.CertificateBuilder:
    now = datetime.now(UTC)
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - BACKDATING)
        .not_valid_after(now + timedelta(days=days))
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
    )


def _common_name(text: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, text)])


def _alternative_name(host: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(host))
    except ValueError:
        return x509.DNSName(host)


def _create_key(file: Path) -> ec.EllipticCurvePrivateKey:
    key = ec.generate_private_key(ec.SECP256R1())
    pem = key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    replace_secret(file, pem)
    return key


def _read_key(file: Path) -> ec.EllipticCurvePrivateKey:
    key = serialization.load_pem_private_key(file.read_bytes(), password=None)
    if not isinstance(key, ec.EllipticCurvePrivateKey):
        raise TypeError(f"{file} is not an elliptic-curve key")
    return key
