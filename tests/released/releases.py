"""The commits that count as released, oldest first."""

RELEASES = ("33384f8", "f6580d3", "5c1518a", "a1609ed9", "8cd27e4", "2fab5f2")
LAST_RELEASE = RELEASES[-1]
