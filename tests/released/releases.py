"""The commits that count as released, oldest first."""

from __future__ import annotations

RELEASES = (
    "33384f8",
    "f6580d3",
    "5c1518a",
    "a1609ed9",
    "8cd27e4",
    "2fab5f2",
    "bb80bcb1",
    "5bfe1437",
    "5f2fac48",
)
LAST_RELEASE = RELEASES[-1]

#: The last release runs together with the current code in every position. Each earlier one has one mixed run:
#: these as a site or as a gossip peer, and all others as a client in `test_actors.py`.
EARLIER_SITE = "a1609ed9"
EARLIER_PEER = "8cd27e4"
EARLIER_CLIENTS = tuple(each for each in RELEASES[:-1] if each not in (EARLIER_SITE, EARLIER_PEER))
