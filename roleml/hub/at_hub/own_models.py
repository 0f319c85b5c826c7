"""The models that a hub has trained without any weights from a user. It knows them by their checksums."""

from __future__ import annotations

import hashlib
import json
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from roleml.hub.at_hub.hub_state import HubState
from roleml.hub.common.delivery import WEIGHT_FILES
from roleml.hub.common.first_weights import has_written_weights, sent_weight_checksums
from roleml.hub.common.formats import FORMAT, checked_content
from roleml.hub.common.submission import Submission
from roleml.hub.common.untrusted_files import open_regular_file
from roleml.shared.paths import is_file
from roleml.shared.replacing import replace_text

#: the file in the hub's folder with the checksums of its models whose runs are deleted
DELETED_MODELS = "deleted-models.json"


def has_user_weights(hub: HubState, submission: Submission) -> bool:
    """Return True if a run begins with weights that the hub has not trained. Do not hold its lock."""
    if has_written_weights(submission.study):
        return True
    unknown = sent_weight_checksums(submission.study)
    if unknown:
        unknown -= _deleted_checksums(hub)
    sizes = {len(content) for content in submission.weights.values()}
    numbers = [int(each.name) for each in hub.runs.glob("*") if each.name.isdecimal()]
    for number in sorted(numbers, reverse=True):  # most runs continue a recent one
        if not unknown:
            break
        matching = unknown.intersection(_checksums_in(hub.folder_of(number), sizes))
        if matching and _is_own_model(hub, number):
            unknown -= matching
    return bool(unknown)


def remember_model(hub: HubState, number: int) -> None:
    """Keep the checksum of a run's own model, before its folder is deleted. Call it without the hub's lock.

    Raises:
        OSError: the checksum cannot be stored.
    """
    checksums = set(_checksums_in(hub.folder_of(number)))
    if checksums and _is_own_model(hub, number):
        with hub.saving:
            content = {"format": FORMAT, "sha256": sorted(checksums | _deleted_checksums(hub))}
            replace_text(hub.runs.with_name(DELETED_MODELS), json.dumps(content))


def _is_own_model(hub: HubState, number: int) -> bool:
    """Return False if a run began with a user's weights. Runs that have stored no origin count as own."""
    with hub.lock:
        ticket = hub.schedule.tickets.get(number)
    ticket = ticket or hub.archived_ticket(number)
    return ticket is None or not ticket.has_user_weights


def _checksums_in(folder: Path, sizes: set[int] | None = None) -> Iterator[str]:
    """Yield the SHA-256 of each readable model file in a run's folder. `sizes` limits them to these sizes."""
    for name in WEIGHT_FILES:
        with suppress(OSError):  # an admin may be deleting the run
            if is_file(folder / name) and (sizes is None or (folder / name).stat().st_size in sizes):
                with open_regular_file(folder, name) as file:
                    digest = hashlib.file_digest(file, "sha256")
                yield digest.hexdigest()


def _deleted_checksums(hub: HubState) -> set[str]:
    """Return the checksums in `DELETED_MODELS`. If that file is lost, its models count as a user's."""
    file = hub.runs.with_name(DELETED_MODELS)
    try:
        return set(checked_content(json.loads(file.read_bytes()), file)["sha256"])
    except FileNotFoundError, ValueError, KeyError, TypeError:
        return set()
