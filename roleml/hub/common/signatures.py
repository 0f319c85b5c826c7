"""Signatures of submissions (Ed25519). A user's key is a file `NAME.key`, with hexadecimal digits."""

from __future__ import annotations

import os
from importlib.util import find_spec
from pathlib import Path
from typing import TYPE_CHECKING

from roleml.core.context import check_name
from roleml.shared.extras import install_command
from roleml.shared.paths import exists
from roleml.shared.private_files import create_private_folder
from roleml.shared.replacing import create_secret
from roleml.shared.text_files import read_text
from roleml.shared.usage import CommandError

if TYPE_CHECKING:
    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey


#: The beginning of each signed text, so that a signature for another purpose is not valid here.
_PURPOSE = b"roleml submission\n"


def require_cryptography(subject: str = "signed runs") -> None:
    if find_spec("cryptography") is None:
        raise CommandError(f"{subject} need the package cryptography: {install_command('secure')}")


def public_key(folder: Path, user: str) -> str:
    """Return the public key of a user, after making the private one if it does not exist.

    Raises:
        CommandError: the name or the file is wrong, or the key is that of a client of secure sums.
    """
    require_cryptography()
    from roleml.library.secure.identity import PUBLIC

    try:
        file = folder / f"{check_name('actor', user)}.key"
    except ValueError as error:
        raise CommandError(str(error)) from error
    clients = read_text(folder / PUBLIC).split() if exists(folder / PUBLIC) else []
    if any(line.startswith(f"{user}:") for line in clients):
        raise CommandError(
            f"{user} is in {folder / PUBLIC}, and so counts as a client of secure sums. For a user, delete "
            "that line in all copies of the file, or choose another name"
        )
    if not exists(file):
        create_private_folder(folder)
        create_secret(file, f"{os.urandom(32).hex()}\n".encode())  # RFC 8032, 5.1.5
    return _private_key(file).public_key().public_bytes_raw().hex()


def sign(content: bytes, key_file: Path) -> bytes:
    """Return the signature. Raises CommandError if the file is not a private key."""
    require_cryptography()
    return _private_key(key_file).sign(_PURPOSE + content)


def _private_key(file: Path) -> Ed25519PrivateKey:
    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

    try:
        return Ed25519PrivateKey.from_private_bytes(bytes.fromhex(read_text(file)))
    except (OSError, ValueError) as error:
        raise CommandError(f"{file} is not a private key; make one with: roleml key NAME") from error


def is_signed_by(content: bytes, signature: bytes, public: str) -> bool:
    """Return True if the signature of `content` matches the hexadecimal public key `public`."""
    from cryptography.exceptions import InvalidSignature
    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey

    try:
        Ed25519PublicKey.from_public_bytes(bytes.fromhex(public)).verify(signature, _PURPOSE + content)
    except InvalidSignature:
        return False
    return True
