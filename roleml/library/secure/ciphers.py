"""The primitives of a secure sum, all from `cryptography`: X25519, HKDF with SHA-256, and AES-128."""

from __future__ import annotations

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey, X25519PublicKey
from cryptography.hazmat.primitives.ciphers import Cipher, CipherContext, algorithms, modes
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

from roleml.library.secure.messages import ForgeryError

#: Each key encrypts one message, so the nonce need not change.
NONCE = bytes(12)


class KeyPair:
    """The X25519 keys that follow from a secret of 32 bytes."""

    def __init__(self, secret: bytes) -> None:
        self._private = X25519PrivateKey.from_private_bytes(secret)
        self.public = self._private.public_key().public_bytes_raw()

    def agree(self, client: str, public: bytes) -> bytes:
        """Return the secret in common with another client. Raises ForgeryError if its key is invalid."""
        try:
            return self._private.exchange(X25519PublicKey.from_public_bytes(public))
        except ValueError as error:
            raise ForgeryError(f"the key of {client} is not a valid key") from error


def mask_stream(secret: bytes, session: bytes) -> CipherContext:
    """Return a cipher that turns zeros into the bytes of a mask."""
    return Cipher(algorithms.AES(_key(secret, session, "mask")), modes.CTR(bytes(16))).encryptor()


def sealed(shares: bytes, secret: bytes, session: bytes, sender: str) -> bytes:
    """Encrypt shares for the neighbour that knows the secret."""
    return AESGCM(_key(secret, session, f"shares of {sender}")).encrypt(NONCE, shares, None)


def unsealed(box: bytes, secret: bytes, session: bytes, sender: str) -> bytes:
    """Return the shares that `sealed` got. Raises ForgeryError if anything differs."""
    try:
        return AESGCM(_key(secret, session, f"shares of {sender}")).decrypt(NONCE, box, None)
    except InvalidTag as error:
        raise ForgeryError(f"the shares of {sender} were changed, or it was given other keys") from error


def _key(secret: bytes, session: bytes, purpose: str) -> bytes:
    return HKDF(SHA256(), length=16, salt=session, info=purpose.encode()).derive(secret)
