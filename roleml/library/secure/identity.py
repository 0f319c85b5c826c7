"""Signing keys (Ed25519), which reach the clients on another way than through the broker.

A folder has a file `ACTOR.key` for each actor of its machine, and the public keys of all in `public.txt`.
At a site that has made its own key, these are named after sites, and the hub says which site has which actor.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from pathlib import Path

from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey, Ed25519PublicKey

from roleml.library.secure.messages import KEY_BYTES, ForgeryError
from roleml.shared.files_in_use import delete_file
from roleml.shared.paths import exists
from roleml.shared.private_files import create_private_folder
from roleml.shared.replacing import replace_secret, replace_text
from roleml.shared.text_files import read_text

PUBLIC = "public.txt"


class Identity:
    """The private key of an actor, and the public keys that it trusts.

    If the keys are named after sites, `hosts` has the site of each actor that is not named like its site.
    That mapping may be a lie, so it only chooses among the trusted keys.
    """

    def __init__(
        self, private: bytes, trusted: Mapping[str, bytes], hosts: Mapping[str, str] | None = None
    ) -> None:
        self.sign = Ed25519PrivateKey.from_private_bytes(private).sign
        self._trusted = trusted
        self._hosts = hosts

    @property
    def relies_on_hosts(self) -> bool:
        """True if any actor has the key of a site with another name."""
        return any(actor != site for actor, site in (self._hosts or {}).items())

    def require_known(self, clients: Collection[str]) -> None:
        """Raise ForgeryError unless each client has a trusted key to itself."""
        seen: dict[str | bytes, str] = {}
        for client in clients:
            name = _key_name(client, self._hosts)
            if name not in self._trusted and self.relies_on_hosts:
                raise ForgeryError(f"the hub has placed {client} at {name}, whose key is not accepted here")
            if name not in self._trusted:
                raise ForgeryError(f"{client} has no key in {PUBLIC}; if it is new, hand out the new file")
            signer = name if self._hosts is None else self._trusted[name]  # two sites may show one key
            if signer in seen:
                raise ForgeryError(f"{client} is a second client with the key of {seen[signer]}")
            seen[signer] = name

    def verify(self, client: str, signature: bytes, statement: bytes, subject: str) -> None:
        """Raise ForgeryError unless a known client has signed a statement. `subject` is for the message."""
        key = self._trusted[_key_name(client, self._hosts)]
        try:
            Ed25519PublicKey.from_public_bytes(key).verify(signature, statement)
        except InvalidSignature as error:
            cause = f"{PUBLIC} is out of date" if signature else "that client has no ROLEML_KEYS"
            raise ForgeryError(
                f"{client} has not signed {subject}: a message was forged, or {cause}"
            ) from error


def read_identity(folder: Path, actor: str, hosts: Mapping[str, str] | None = None) -> Identity:
    """Read the keys of an actor: see `Identity`. Raises ValueError if they are missing or damaged."""
    name = _key_name(actor, hosts)
    file = folder / f"{name}.key"
    try:
        private, trusted = _key(read_text(file), file), read_public(folder)
    except OSError as error:
        raise ValueError(
            f"cannot read {error.filename}: {error.strerror}; copy it from the folder that "
            "'roleml broker provision --keys' has written"
        ) from error
    if trusted.get(name) != _public(private):
        raise ValueError(f"{file} does not match {folder / PUBLIC}; copy both files again")
    return Identity(private, trusted, hosts)


def write_keys(
    folder: Path, actors: Collection[str], rotate: Collection[str] = (), remove: Collection[str] = ()
) -> list[str]:
    """Make keys for the actors that have none or are in `rotate`, and return these actors.

    An actor in `public.txt` keeps its key, even if its private file was moved to its machine.

    Raises:
        OSError, ValueError: the folder cannot be written, or `public.txt` is damaged.
    """
    create_private_folder(folder)
    trusted = read_public(folder) if exists(folder / PUBLIC) else {}
    new = [actor for actor in actors if actor not in trusted or actor in rotate]
    for actor in (*remove, *new):
        trusted.pop(actor, None)
        delete_file(folder / f"{actor}.key")
    for actor in new:
        private = Ed25519PrivateKey.generate().private_bytes_raw()
        replace_secret(folder / f"{actor}.key", f"{private.hex()}\n".encode())
        trusted[actor] = _public(private)
    write_public(folder, trusted)
    return new


def write_public(folder: Path, trusted: Mapping[str, bytes]) -> None:
    replace_text(folder / PUBLIC, "".join(f"{actor}:{key.hex()}\n" for actor, key in trusted.items()))


def public_key_of(file: Path) -> bytes:
    """Return the public half of the private key in a file. Raises OSError, or ValueError if it is damaged."""
    return _public(_key(read_text(file), file))


def read_public(folder: Path) -> dict[str, bytes]:
    file = folder / PUBLIC
    lines = (line.rpartition(":") for line in read_text(file).splitlines() if line.strip())
    return {actor: _key(key, file) for actor, _, key in lines}


def _key(text: str, file: Path) -> bytes:
    try:
        key = bytes.fromhex(text)
    except ValueError:
        key = b""
    if len(key) != KEY_BYTES:
        raise ValueError(f"{file} is damaged: a key has {2 * KEY_BYTES} hexadecimal digits; copy it again")
    return key


def _public(private: bytes) -> bytes:
    return Ed25519PrivateKey.from_private_bytes(private).public_key().public_bytes_raw()


def _key_name(client: str, hosts: Mapping[str, str] | None) -> str:
    """Return the name of a client's key: its site's name if `hosts` has one, or else its actor's name."""
    actor = client.partition("/")[0]
    return (hosts or {}).get(actor, actor)
