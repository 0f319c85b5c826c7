"""The first releases of RoleML whose sites have an ability, and the comparison with a site's version."""

from __future__ import annotations

import re

#: the first releases in which `min_count` replaces rare values in a model's inputs, and in its target
REPLACES_INPUTS = (1, 0)
REPLACES_TARGETS = (1, 1)
#: the first release in which a site with its own key finds the keys of actors that are not named like sites
TRANSLATES_ACTORS = (1, 5)


def release_of(version: str) -> tuple[int, int] | None:
    """Return the first two numbers of a version such as `1.0.0+gabc1234`, or None if it has none."""
    found = re.match(r"(\d{1,9})\.(\d{1,9})", version)
    return (int(found[1]), int(found[2])) if found else None


def is_before(version: str, release: tuple[int, int]) -> bool:
    """Return True if a version is known to be older than a release."""
    return (release_of(version) or release) < release
