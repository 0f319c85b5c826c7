"""The tables in docs/contribute/call-path.md list the functions that a call and an event really pass."""

from __future__ import annotations

import json
import re
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parent.parent
ROW = re.compile(r"\| `(\S+\.py)` \| `(\S+)` \|")

#: Runs in a new process, to observe all threads. The first call is not typical.
TRACE = """
import json, sys, time
from benchmarks.messaging.steps import Pair, Recorder

with Recorder() as recorder, Pair(sys.argv[1], recorder) as pair:
    executors = [role.base._mailbox.executor for role in (pair.caller, pair.callee)]
    traces = []
    for _ in range(8):
        while any(executor._queues for executor in executors):
            time.sleep(0.001)
        with recorder.record() as trace:
            getattr(pair, sys.argv[2])()
        traces.append([list(trace.way), list(trace.back)])
    print(json.dumps(traces[1:]))
"""

Step = tuple[str, str]


def documented() -> list[list[Step]]:
    """Return the steps to the handler, the steps back, and those for RabbitMQ."""
    page = (ROOT / "docs/contribute/call-path.md").read_text(encoding="utf-8")
    section = page.partition("\n## ")[0]
    tables = [ROW.findall(part) for part in section.split("|---|---|---|")[1:]]
    assert len(tables) == 3
    return tables


def traced(url: str, message: str = "service") -> tuple[list[list[Step]], list[list[Step]]]:
    """Return the steps of several calls: to the handler, and back."""
    done = subprocess.run(
        [sys.executable, "-c", TRACE, url, message],
        capture_output=True,
        text=True,
        cwd=ROOT,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    calls = json.loads(done.stdout.splitlines()[-1])
    there, back = ([[(file, function) for file, function in call[way]] for call in calls] for way in (0, 1))
    return there, back


def check(page: list[Step], calls: list[list[Step]]) -> None:
    """Compare the page with several calls. A few may differ, since threads and messages overlap."""
    right = any([step for step in call if step in page] == page for call in calls)
    assert right, f"no call passes {page} in this order, but for example {calls[-1]}"
    known = {file for table in documented() for file, _ in table}
    unknown = [step for step in calls[0] if step[0] not in known and all(step in call for call in calls)]
    assert not unknown, f"a call passes {unknown}, too; it passes {calls[0]}"


def test_the_page_follows_a_call_over_the_embedded_broker() -> None:
    there, back, _ = documented()
    for page, calls in zip((there, back), traced("embedded://path"), strict=True):
        check(page, calls)


@pytest.mark.on_double
def test_the_page_follows_a_call_over_rabbitmq(broker_url: str) -> None:
    there, back, rabbit = documented()
    for page, calls in zip((there, back), traced(broker_url), strict=True):
        place = next(n for n, (file, _) in enumerate(page) if file == "messaging/embedded.py")
        check([*page[:place], *rabbit, *page[place + 1 :]], calls)


def test_the_page_follows_an_event() -> None:
    text = (ROOT / "docs/contribute/call-path.md").read_text(encoding="utf-8")
    page = ROW.findall(text.partition("## The path of an event")[2])
    events, _ = traced("embedded://path", "event")
    assert page
    assert page in [[step for step in event if step in page] for event in events]


FILES = """
from benchmarks.messaging.steps import MESSAGES, Pair, Recorder, traces

with Recorder() as recorder, Pair("embedded://files", recorder) as pair:
    for message in MESSAGES:
        print(min(len(trace.files) for trace in traces(recorder, pair, message, 3)))
"""


def test_a_call_a_task_and_an_event_pass_at_most_15_files() -> None:
    output = subprocess.check_output([sys.executable, "-c", FILES], text=True, cwd=ROOT)
    assert [0 < int(files) <= 15 for files in output.split()] == [True] * 3, output
