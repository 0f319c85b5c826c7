"""A researcher's view of runs on real processes: prints, causes of death, files, and origins."""

from __future__ import annotations

import html
import importlib.metadata
import json
import platform
import re
import shutil
import subprocess
from pathlib import Path

import pytest

from roleml.library.recorder.logs import PRINTS, read_logs
from roleml.runs.run import Run
from tests.broker.fixtures import vhost_on
from tests.broker.provisioned import PASSWORD
from tests.hub.world import world_on, write
from tests.programs import run_program

pytestmark = pytest.mark.extra  # signatures

ROLES = Path(__file__).with_name("lab_roles.py")
PRINTED = ["worker at 42", "on standard error", "from C \\xff", "from a child"]


@pytest.fixture(scope="module")
def world(broker_node, tmp_path_factory):
    folder = tmp_path_factory.mktemp("lab")
    (folder / "project").mkdir()
    shutil.copy(ROLES, folder / "project")
    (folder / "site.txt").write_text("1")
    with vhost_on(broker_node) as vhost, world_on(broker_node, vhost, folder, ["pi1", "clinic"]) as world:
        world.configure("pi1", data="site.txt")
        with pytest.MonkeyPatch.context() as patch:
            patch.delenv("PYTHONUNBUFFERED", raising=False)
            world.start_all("hub", "pi1")
        yield world


def submit(world, channel, *flags, site="pi1"):
    """Start `roleml submit --watch` for a centre that calls one channel of a worker."""
    model = {
        "class": "builtins.dict",
        "serializer": "json.dump",
        "serializer_mode": "text",
        "serializer_destination": "$run/own.json",
    }
    worker = {
        "class": "lab_roles.Worker",
        "options": {"corpus": "corpus.txt", "notes": "$run/trace.txt"},
        "impl": {"model": model},
    }
    center = {
        "class": "lab_roles.Center",
        "options": {"channel": channel, "hold": str(world.folder / "hold")},
    }
    profiles = [
        {"name": "center", "roles": {"center": center}, "relationships": {"worker": ["w1/worker"]}},
        {"name": "w1", "roles": {"worker": worker}},
    ]
    config = {"profiles": profiles, "fleet": {"data": "corpus.txt", "devices": site}}
    write(world.folder / "project" / "app.yaml", config)
    submitter = world.command(
        "alice", "submit", "project/app.yaml", "--sign", "keys/alice.key", "--watch", *flags
    )
    return submitter, submitter.line_with("submitted as run").split()[3]


def run_command(world, *words):
    program = world.command("alice", *words)
    assert program.end() == 0, program.text
    return program.text


def fetch(world, number):
    run_command(world, "fetch", number, "-o", f"fetched{number}")
    return world.folder / f"fetched{number}"


def commit_project(folder):
    git = ["git", "-C", str(folder), "-c", "user.name=a", "-c", "user.email=a@example.org"]
    for words in (["init"], ["add", ROLES.name], ["commit", "--allow-empty", "-m", "roles"]):
        subprocess.run([*git, *words], check=True, capture_output=True)
    return subprocess.check_output([*git, "rev-parse", "HEAD"], text=True).strip()


@pytest.mark.long
def test_prints_arrive_while_a_run_goes_on_and_a_stopped_run_has_its_files_and_origin(world):
    commit = commit_project(world.folder / "project")
    (world.folder / "hold").touch()
    submitter, number = submit(world, "work")
    follower = world.command("alice", "logs", number)
    for program in (submitter, follower):
        program.line_with("from a child")
    assert f"run {number} | worker at 42\n" in world.log("pi1")
    assert f"run {number} | center at 42\n" in world.log("hub")
    run_command(world, "stop", number)
    (world.folder / "hold").unlink()
    assert (submitter.end(), follower.end()) == (1, 0)
    expected = {"center | center at 42", *(f"w1 | {text}" for text in PRINTED)}
    assert {line for line in submitter.text.splitlines() if " | " in line} == expected
    assert "actors: w1 on pi1; any other at the hub" in submitter.text
    assert "w1 INFO [print] worker at 42" in follower.text
    assert f"run {number} stopped by alice" in follower.text

    folder = fetch(world, number)
    assert {f"{line.actor} | {line.text}" for line in read_logs(folder / PRINTS)} == expected
    assert (folder / "sites/w1/trace.txt").read_text() == "trained: true\n"
    assert json.loads((folder / "sites/w1/own.json").read_text()) == {"weight": 3}
    run = Run.read(folder)
    assert (run.code["commit"], run.code["changed"]) == (commit, False)
    assert run.command.startswith("roleml submit project/app.yaml --sign keys/alice.key --watch --broker ")
    assert PASSWORD not in run.command
    report = (folder / "report.html").read_text(encoding="utf-8")
    assert f"<dt>command</dt><dd>{html.escape(run.command)}</dd>" in report
    rows = [re.sub("<.*?>", " ", row).split()[:2] for row in re.findall("<tr>(.*?)</tr>", report)]
    assert all(row in rows for row in (["actor", "site"], ["center", "hub"], ["w1", "pi1"]))
    assert "hub-journal" not in report
    versions = run.details["machine_versions"]
    assert versions.keys() == {"hub", "pi1"}
    assert versions["pi1"]["pyyaml"] == importlib.metadata.version("PyYAML")
    assert versions["pi1"]["python"] == platform.python_version()
    assert "jsonschema" not in versions["pi1"]  # it is installed, but not imported
    at_site = [file for file in (world.folder / "roleml-pi1").rglob("*") if file.is_file()]
    assert not [file for file in at_site if b"alice.key" in file.read_bytes()]


def test_a_failed_run_has_its_prints_and_files(world):
    submitter, number = submit(world, "fail")
    assert submitter.end() == 1
    assert all(text in submitter.text for text in ("a wrong shape", "center at 42", "w1 | worker at 42"))
    folder = fetch(world, number)
    assert (folder / "sites/w1/trace.txt").exists()
    code, saved = run_program(world.folder, "roleml", "logs", folder.name, "--actor", "w1")
    assert (code, "worker at 42" in saved, "center at 42" in saved) == (0, True, False)


@pytest.mark.long
def test_a_flood_is_cut_and_a_segmentation_fault_shows_the_last_words_and_its_line(world):
    submitter, number = submit(world, "flood-and-crash")
    assert submitter.end() == 1
    line = next(n for n, text in enumerate(ROLES.read_text().splitlines(), 1) if "string_at" in text)
    assert f"the process of w1 on pi1 died (SIGSEGV at lab_roles.py:{line}, " in submitter.text
    for text in ("w1 | line 0\n", "lines left out", "w1 | line 49999\n", "w1 | the last words"):
        assert text in submitter.text
    assert world.log("pi1").count(f"run {number} | line ") < 25_000
    assert (fetch(world, number) / "sites/w1/trace.txt").read_text() == "before the crash"


@pytest.mark.long
def test_a_killed_task_has_its_site_and_cause_and_no_name_of_a_queue(world):
    submitter, number = submit(world, "die")
    assert submitter.end() == 1
    assert "the process of w1 on pi1 died (SIGKILL, usually because memory ran out)" in submitter.text
    for text in (submitter.text, run_command(world, "logs", number)):
        assert "w1/worker.die was dead-lettered: actor w1 died" in text
        assert not re.search(r"\w\.@", text)  # as in q.w1.@dead


@pytest.mark.long
def test_compare_names_the_site_whose_data_for_an_own_role_have_changed(world):
    folders = []
    for seed in (1, 2):
        (world.folder / "site.txt").write_text(str(seed))
        submitter, number = submit(world, "work", "--set", f"seed={seed}")
        assert submitter.end() == 0, submitter.text
        folders.append(fetch(world, number))
        assert json.loads((folders[-1] / "sites/w1/own.json").read_text()) == {"weight": 3}
    code, table = run_program(world.folder, "roleml", "compare", *map(str, folders))
    assert (code, "had different data at pi1" in table) == (0, True), table


@pytest.mark.long
def test_a_site_with_a_rule_works_but_returns_no_output(world):
    world.configure("clinic", data="site.txt", max_seconds=600)
    world.start_all("clinic")
    submitter, number = submit(world, "work", site="clinic")
    assert submitter.end() == 0, submitter.text
    folder = fetch(world, number)
    assert [line.text for line in read_logs(folder / PRINTS)] == ["center at 42"]
    assert Run.read(folder).details["machine_versions"].keys() == {"hub"}
    assert not (folder / "sites").exists()
    assert "worker at 42" in world.log("clinic")
    assert "no prints or files came from clinic" in run_command(world, "fetch", number, "-o", folder.name)
    assert f"to download the results: roleml fetch {number} --broker " in submitter.text


@pytest.mark.long
def test_watch_and_fetch_say_where_the_files_above_the_limit_are(world):
    submitter, number = submit(world, "work", "--set", "fleet.max_files_mb=0")
    assert submitter.end() == 0, submitter.text
    for text in (submitter.text, run_command(world, "fetch", number, "-o", "limited")):
        kept = re.search(r"warning: pi1: not fetched from (.+): 2 files", text)
        assert kept, text
        assert Path(kept[1], "trace.txt").exists()
    assert not (world.folder / "limited" / "sites").exists()
