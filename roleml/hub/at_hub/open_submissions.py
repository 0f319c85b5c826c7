"""The submissions of the queued and running runs, as the hub keeps them for its machines."""

from __future__ import annotations

from contextlib import suppress

from roleml.hub.common.messages import HUB
from roleml.hub.common.submission import Packed, Submission
from roleml.shared.spool import moved_to_disk


class OpenSubmissions:
    """Packed submissions by their digests. All methods but `site_copy_of` need the hub's lock."""

    def __init__(self) -> None:
        self.whole: dict[str, Packed] = {}
        #: the results of `Submission.for_sites` that lack some weights
        self._site_copies: dict[str, Packed] = {}

    @staticmethod
    def site_copy_of(submission: Submission) -> Packed | None:
        """Return the packed result of `for_sites`, or None if sites need all weights."""
        if not submission.study.server_weights:
            return None
        return moved_to_disk(submission.for_sites().pack())

    def add(self, digest: str, whole: Packed, site_copy: Packed | None) -> None:
        self.whole[digest] = whole
        if site_copy is not None:
            self._site_copies[digest] = site_copy

    def restore(self, stored: dict[str, Packed]) -> None:
        """Continue with the submissions of a stored queue."""
        self.whole = dict(stored)
        for digest, packed in stored.items():
            with suppress(ValueError):  # each machine refuses such a run, and says why
                self.add(digest, packed, self.site_copy_of(Submission.unpack(packed)))

    def for_machine(self, name: str, digest: str) -> Packed:
        """Return a submission as a machine gets it. A site lacks the weights that only the server needs."""
        whole = self.whole[digest]
        return whole if name == HUB else self._site_copies.get(digest, whole)

    def keep_only(self, digests: list[str]) -> None:
        self.whole = {digest: self.whole[digest] for digest in digests}
        for digest in self._site_copies.keys() - self.whole.keys():
            del self._site_copies[digest]
