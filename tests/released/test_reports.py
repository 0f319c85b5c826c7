"""Reports and comparisons of the stored runs of all releases show the numbers that a release has shown."""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
import sys
from html import unescape
from pathlib import Path

import pytest

from tests.released.releases import RELEASES
from tests.released.samples import FOLDERS, SAMPLES, SAMPLES_WITH_SECRETS

#: This program prints the report and the comparison of each run below its folder, and a comparison of all.
SHOW = """
import json
from pathlib import Path
from roleml.runs.compare.comparison import compare
from roleml.runs.compare.recorded_run import read_run
from roleml.runs.compare.table import to_text
from roleml.runs.report.page import write

runs = [read_run(file.parent) for file in sorted(Path().rglob("record.jsonl"))]
shown = {"comparison": to_text(compare(runs))}
for run in runs:
    write(run.folder)
    shown[f"report of {run.folder}"] = (run.folder / "report.html").read_text(encoding="utf-8")
    if not run.fault:
        shown[f"comparison of {run.folder}"] = to_text(compare([run]))
print(json.dumps(shown))
"""
#: The samples that each release shows. 8cd27e4 also shows those of all releases before it.
SHOWN_BY = {"8cd27e4": FOLDERS[:5]} | {release: [release[:7]] for release in RELEASES[5:]}
#: a report of each of these releases, and a score that it must have
KNOWN_SCORES = {
    "8cd27e4": ("33384f8/fedavg/run", "0.8194"),
    "2fab5f2": ("2fab5f2/runs/sites", "0.07055"),
    "bb80bcb1": ("bb80bcb/runs/lasso-complete", "0.9567"),
    "5bfe1437": ("5bfe143/runs/empty-complete", "0.5173"),
    "5f2fac48": ("5f2fac4/runs/forecast-complete", "1.52"),
    "701e8d16": ("701e8d1/runs/live-complete", "1.178"),
    "de07fb43": ("de07fb4/runs/marked-complete", "0.9618"),
    "155d7468": ("155d746/runs/watch-fetched", "7.158"),
    "a060bcd8": ("a060bcd/runs/whole", "0.8125"),
}
#: styles, scripts, a line that 8cd27e4 does not have, the version in the caveat on FedBN's two rounds, the
#: default limit of an open run's final test (only shown for a larger fleet), and what no release shows: the
#: names of further slow clients, and the notice of a held-back model
NOT_COMPARED = re.compile(
    r"<(style|script)\b.*?</\1>|took part</dt><dd>.*?</dd>|repeat the run with RoleML 1\.1\.0"
    r"|\(sample_size 100\)|; similarly slow: [^<;]*|<h2>The sites did not get this model</h2>.*?</div>",
    re.DOTALL,
)
#: the counts of secure sums that the reports of releases showed as scores
COUNTS = re.compile(r"<li><b>\d+</b>train_samples</li>|coordinator clients\.\w+\.count was always \d+\.")
#: the outages on a timeline. For an open run, 1.1.0 showed the rests of its sites as outages
OUTAGES = re.compile(r'<path class="phase phase-offline".*?</path>')
#: the script's checksum, the data for tooltips, the room for labels, the geometry of the diagram, unmeasured
#: times on the timeline, and the calls of the hub's own roles
LAYOUT = re.compile(
    r"'sha256-[^']*'| data-(values|range)=\"[^\"]*\"|--label:\d+ch|<svg class=\"architecture\"[^>]*>"
    r'|<(rect x|text x|text class="bytes" x|path d)=[^>]*>|<path class="phase phase-not-measured"[^>]*>'
    r"|<tr><td>[^<]* <small>(facts|close)</small>.*?</tr>|<li>((?!<li>).)*hub-(journal|clerk).*?</li>"
)
CHART = re.compile(r'<figure class="chart">.*?</figure>')
TICKS = re.compile(r'<path class="grid"[^>]*>|<span class="top".*?</span>')
#: the table of actors, their logs, their number, and the card of the Conductor
ACTORS = re.compile(
    r'<section class="part" id="actors">.*?</section>|<div class="part" popover.*?</ol>'
    r"|<span>\d+ actors</span>|<div><h3>conductor</h3>.*?</div>",
    re.DOTALL,
)


def without_corrections(today: str, before: str) -> list[str]:
    """Remove from today's report and from a release's the parts in which 1.5.0 and its predecessors erred.

    They drew axes with one label, had no last value for several actors, showed outdated figures of actors,
    and counted the hub's own roles.
    """
    for new, old in zip(CHART.findall(today), CHART.findall(before), strict=False):
        comparable = new if "<output>" in old else re.sub("<output>.*?</output>", "", new)
        if old.count('class="top"') < 2:
            comparable = TICKS.sub("", comparable)
            before = before.replace(old, TICKS.sub("", old))
        today = today.replace(new, comparable)
    texts = [LAYOUT.sub("", today), LAYOUT.sub("", before)]
    if "There is no report of" in today or "<th>site</th>" in today:
        return [ACTORS.sub("", each) for each in texts]
    return texts


def without_counts(text: str) -> str:
    """Remove the counts from a release's report, or the column `train_samples` from its comparison."""
    lines = text.splitlines()
    column = re.search(r"train_samples  +", lines[0])
    if column is None:
        return COUNTS.sub("", text)
    return "\n".join(line[: column.start()] + line[column.end() :] for line in lines)


def numbers_in(text: str) -> list[str]:
    """Return the numbers in a report or a comparison, with the points of the curves."""
    return re.findall(r"-?\d+(?:\.\d+)?", unescape(NOT_COMPARED.sub("", text)))


def texts_shown(package: str, folder: Path) -> dict[str, str]:
    """Return the reports and comparisons that a package shows for the runs."""
    environment = {**os.environ, "PYTHONPATH": package}
    done = subprocess.run(
        [sys.executable, "-c", SHOW], cwd=folder, env=environment, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)


@pytest.mark.slow
@pytest.mark.parametrize("version", SHOWN_BY)
def test_the_stored_runs_show_the_same_numbers_as_before(package_of, tmp_path: Path, version: str) -> None:
    # The samples with secrets also have the runs of hubs.
    samples = SAMPLES_WITH_SECRETS if SAMPLES_WITH_SECRETS.is_dir() else SAMPLES
    for release in SHOWN_BY[version]:
        shutil.copytree(samples / release, tmp_path / release, copy_function=shutil.copyfile)
    for folder, _, _ in os.walk(tmp_path):
        Path(folder).chmod(0o755)
    before = texts_shown(package_of(version), tmp_path)
    today = texts_shown(package_of(None), tmp_path)
    run, score = KNOWN_SCORES[version]
    assert score in numbers_in(before[f"report of {run}"])
    assert today.keys() == before.keys()
    for name, text in before.items():
        texts = without_corrections(today[name], without_counts(text))
        if "A site is idle while its row is empty" in today[name]:
            texts = [OUTAGES.sub("", each) for each in texts]
        assert numbers_in(texts[0]) == numbers_in(texts[1]), name
