"""The two ways in which submitted code gets all rights of a machine.

The machine's file `trusts` the key that has signed it. Or the file has `ask_to_trust`, and the owner has
trusted this one submission, by its digest. The site's record keeps that decision.
"""

from __future__ import annotations

import hashlib
from dataclasses import replace

from roleml.hub.common.signatures import is_signed_by
from roleml.hub.common.submission import Submission
from roleml.hub.site_rules.settings import DeviceSettings

#: The prefix of an entry in `trusts` that is a digest instead of a key. A file cannot have such an entry.
_DIGEST = "sha256:"


def is_trusted(settings: DeviceSettings, owner: str, submission: Submission) -> bool:
    """Return True if the machine runs the code in a submission of the user `owner`."""
    entry = settings.trusts.get(owner)
    if entry is None:
        return False
    if entry.startswith(_DIGEST):
        return entry == _DIGEST + code_digest(submission)
    return is_signed_by(submission.content, submission.signature, entry)


def code_digest(submission: Submission) -> str:
    """Return the SHA-256 of a submission's code and configuration, by which an owner trusts it."""
    return hashlib.sha256(submission.content).hexdigest()


def may_trust_by_digest(settings: DeviceSettings, user: str) -> bool:
    """Return True if the owner may trust single submissions of a user. A known key must match instead."""
    return settings.ask_to_trust and user not in settings.trusts


def with_trusted_digest(settings: DeviceSettings, user: str, digest: str) -> DeviceSettings:
    """Return settings that trust the user's submission with this `code_digest`, if the file allows that."""
    if not digest or not may_trust_by_digest(settings, user):
        return settings
    return replace(settings, trusts={**settings.trusts, user: _DIGEST + digest})


def sharing_key(settings: DeviceSettings, user: str) -> str | None:
    """Return the key that must have signed a user's run for its prints, files and versions to leave.

    No censor can judge these. So there is no such key unless the machine's file `trusts` all of the user's
    code, and has neither rules for its data nor approvals.
    """
    has_rules = settings.rules_of_process or settings.has_keys
    has_approvals = settings.approve or settings.ask_to_trust
    works_for_user = settings.works_for is None or user in settings.works_for
    return settings.trusts.get(user) if works_for_user and not (has_rules or has_approvals) else None
