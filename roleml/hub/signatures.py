"""Signatures of submissions (Ed25519). The files of keys are those of `roleml.library.secure.identity`."""

from __future__ import annotations

from importlib.util import find_spec
from pathlib import Path

from roleml.shared.text_files import read_text
from roleml.shared.usage import CommandError

__all__ = ["is_signed_by", "public_key", "require_cryptography", "sign"]

#: The beginning of each signed text, so that a signature for another purpose is not valid here.
_PURPOSE = b"roleml submission\n"


def require_cryptography() -> None:
    if find_spec("cryptography") is None:
        raise CommandError("signed runs need the package cryptography: pip install 'roleml[secure]'")


def public_key(folder: Path, user: str) -> str:
    """Return the line with the public key of a user, after making the keys if there are none."""
    require_cryptography()
    from roleml.library.secure.identity import PUBLIC, write_keys

    write_keys(folder, [user])
    keys = dict(line.split(":") for line in read_text(folder / PUBLIC).split())
    return keys[user]


def sign(content: bytes, key_file: Path) -> bytes:
    """Return the signature. Raises CommandError if the file is not a private key."""
    require_cryptography()
    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

    try:
        key = Ed25519PrivateKey.from_private_bytes(bytes.fromhex(read_text(key_file)))
    except (OSError, ValueError) as error:
        raise CommandError(f"{key_file} is not a private key; make one with: roleml key NAME") from error
    return key.sign(_PURPOSE + content)


def is_signed_by(content: bytes, signature: bytes, public: str) -> bool:
    from cryptography.exceptions import InvalidSignature
    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey

    try:
        Ed25519PublicKey.from_public_bytes(bytes.fromhex(public)).verify(signature, _PURPOSE + content)
    except InvalidSignature:
        return False
    return True
