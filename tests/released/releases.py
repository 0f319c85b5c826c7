"""The commits that count as released, oldest first.

After tagging a release, record it at that commit:

1. Append the commit to `RELEASES`. This also chooses the next sample of `tests/combinations`.
2. Empty `ACCEPTED` in both `test_call_counts.py` and `benchmarks/refactoring/accepted_differences.py`. Remove
   the `REFUSALS` in `benchmarks/refactoring/recorded_runs.py` that no longer occur.
3. Add samples of its runs, as `stored/README.md` describes.
4. Add the commit to the table in docs/reference/upgrading.md.
"""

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
    "701e8d16",
    "de07fb43",
    "155d7468",
    "a060bcd8",
)
LAST_RELEASE = RELEASES[-1]
#: the last release with another major number, whose machines are refused
RELEASE_1_5_0 = "155d7468"
