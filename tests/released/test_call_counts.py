"""No steady workload makes many more Python function calls than with the last release.

Times are too noisy for a test, and these counts are not: see `benchmarks/refactoring/call_counts.py`.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.programs import ROOT
from tests.released.releases import LAST_RELEASE

PROGRAM = ROOT / "benchmarks/refactoring/call_counts.py"
COMMIT = os.environ.get("ROLEML_COMPARE_WITH") or LAST_RELEASE
MOST_GROWTH = 1.1
#: On a loaded machine, timers add a few percent to a simulation's count. So a growth must show this often.
COMPARISONS = 3


class Accepted(NamedTuple):
    """A count that may be up to `factor` times that of the last release."""

    factor: float
    #: what the further calls give the user
    reason: str


#: by the name of the workload. A new release empties this list.
ACCEPTED: dict[str, Accepted] = {}


def count_calls(package, folder):
    """Return the calls of each workload with the RoleML in the folder `package`."""
    environment = {**os.environ, "PYTHONPATH": package}
    output = subprocess.check_output([sys.executable, PROGRAM], cwd=folder, env=environment)
    printed = json.loads(output.splitlines()[-1])
    assert Path(printed["package"]) == Path(package, "roleml")
    return printed["counts"]


def find_growth(before, after, accepted):
    """Return a line for each workload whose count has grown too much."""
    lines = []
    for name, count in after.items():
        factor = accepted[name].factor if name in accepted else MOST_GROWTH
        if count > factor * before[name]:
            lines.append(f"{name}: {count:,.0f} calls instead of {before[name]:,.0f}")
    return lines


@pytest.mark.one_try("code")
@pytest.mark.extra
def test_no_count_is_more_than_a_tenth_above_that_of_the_last_release(package_of, tmp_path):
    for _ in range(COMPARISONS):
        before = count_calls(package_of(COMMIT), tmp_path)
        after = count_calls(package_of(None), tmp_path)

        assert all(count > 50 for count in after.values()), f"some calls are not counted: {after}"
        assert ACCEPTED.keys() <= after.keys()
        lines = find_growth(before, after, ACCEPTED if COMMIT == LAST_RELEASE else {})
        if not lines:
            return
    advice = f"Remove calls, or give their reason in ACCEPTED in {__file__}."
    pytest.fail("\n".join([f"more calls than with {COMMIT}", *lines, advice]), pytrace=False)


def test_a_larger_count_needs_a_reason_and_stays_within_the_accepted_factor():
    before = dict.fromkeys(["fewer", "a tenth", "more", "accepted", "beyond"], 100)
    after = {"fewer": 60, "a tenth": 110, "more": 111, "accepted": 130, "beyond": 131}
    accepted = dict.fromkeys(["accepted", "beyond"], Accepted(1.3, "each task is confirmed"))

    assert find_growth(before, after, accepted) == [
        "more: 111 calls instead of 100",
        "beyond: 131 calls instead of 100",
    ]
