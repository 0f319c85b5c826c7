"""The hub's list of the sites' public signing keys, which it passes on to all sites."""

from __future__ import annotations

import json
import logging
import threading
from pathlib import Path
from typing import Any

from roleml.hub.common.formats import checked_content
from roleml.hub.common.messages import from_mapping
from roleml.hub.site_rules.keyring import KEY_LINE, fingerprint
from roleml.hub.site_rules.settings import HubSettings
from roleml.shared.replacing import replace_text

logger = logging.getLogger("roleml.hub")

#: Each new key costs work for all keys. So a larger directory collects new ones until the next `publish`.
_SMALL_DIRECTORY = 100


class KeyDirectory:
    """The hub's file with the last public key of each site. Thread-safe."""

    def __init__(self, file: Path) -> None:
        self._file = file
        self._lock = threading.Lock()
        self._keys: dict[str, str] | None = None
        #: the last offer with its fingerprint, and the settings for which it was made
        self._offer: tuple[dict[str, str], str, HubSettings] | None = None
        #: the sites whose keys wait for `publish`
        self._unpublished: set[str] = set()

    def load(self) -> None:
        """Read the file. Raises CommandError if it has a later format, as the other methods do."""
        with self._lock:
            self._load_keys()

    def record(self, name: str, key: str) -> bool:
        """Keep the key that a site has named, and return true if it is new and already offered."""
        with self._lock:
            keys = self._load_keys()
            if not KEY_LINE.fullmatch(f"{name}:{key}") or keys.get(name) == key:
                return False
            logger.info("%s has %s", name, "another signing key" if name in keys else "a signing key")
            keys[name] = key
            if len(keys) > _SMALL_DIRECTORY:
                self._unpublished.add(name)
                return False
            self._offer = None
            self._store()
            return True

    def publish(self) -> set[str]:
        """Store and offer the keys that `record` has collected, and return their sites."""
        with self._lock:
            names = self._unpublished
            self._unpublished = set()
            if names:
                self._offer = None
                self._store()
            return names

    def _store(self) -> None:
        try:
            replace_text(self._file, json.dumps(self._keys, indent=1))
        except OSError as error:  # each site names its key again
            logger.warning("the public keys cannot be stored: %s", error)

    def offer(self, settings: HubSettings) -> tuple[dict[str, str], str]:
        """Return the public keys of all admitted sites by name, and their fingerprint."""
        with self._lock:
            if self._offer is None or self._offer[2] is not settings:
                keys = {name: key for name, key in self._load_keys().items() if settings.is_device(name)}
                self._offer = keys, fingerprint(keys), settings
            return self._offer[:2]

    def _load_keys(self) -> dict[str, str]:
        if self._keys is None:
            try:
                stored = from_mapping(dict[str, Any], json.loads(self._file.read_bytes()))
                if not KEY_LINE.fullmatch(f"format:{stored.get('format')}"):  # a site may have that name
                    stored = checked_content(stored, self._file)
                self._keys = from_mapping(dict[str, str], stored)
            except FileNotFoundError:
                self._keys = {}
            except (OSError, ValueError, TypeError) as error:
                logger.warning(
                    "%s cannot be read, so each site must name its key again: %s", self._file, error
                )
                self._keys = {}
        return self._keys
