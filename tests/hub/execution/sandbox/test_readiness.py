"""A machine whose sandbox cannot start takes no run, and tells its owner why."""

from __future__ import annotations

import compileall
import itertools
import os
import subprocess
import sys
from dataclasses import replace
from pathlib import Path

import pytest

from roleml.cli.doctor.invitation import examine_invitation
from roleml.cli.main import main
from roleml.hub.at_site.trial import WaitingRuns, try_run
from roleml.hub.at_user.packing import read_submission
from roleml.hub.common.messages import Assignment
from roleml.hub.common.site_use import SANDBOX, Use
from roleml.hub.execution.sandbox import readiness
from roleml.hub.execution.sandbox.advice import advice_on_bytecode, advice_on_start
from roleml.hub.execution.sandbox.bubblewrap import confined, find_bubblewrap
from roleml.hub.execution.sandbox.run_sandbox import view_of_all_runs
from roleml.hub.execution.supervisor import Supervisor
from roleml.hub.site_rules.rules import Sandbox
from roleml.hub.site_rules.settings import DeviceSettings
from roleml.hub.site_rules.site_record import SiteRecord
from roleml.shared.usage import CommandError
from tests.hub.sites import network_run
from tests.hub.world import write
from tests.programs import ROOT

pytestmark = [pytest.mark.extra, pytest.mark.cold_starts, pytest.mark.one_try("privacy")]

RUN = Assignment(1, "alice", "token", {"north": "north"})
PRINT_OBSTACLE = f"""
from {readiness.__name__} import DeviceSettings, Path, sandbox_obstacle
from {Sandbox.__module__} import Sandbox
print(sandbox_obstacle(DeviceSettings(sandbox=Sandbox()), Path("/absent"), []))
"""
NEEDS_UNLISTED = """
import os
try:
    import unlisted
except ImportError as error:
    os.write(2, str(error).encode())
    os._exit(1)
"""


@pytest.fixture
def without_bubblewrap(monkeypatch):
    monkeypatch.setattr("shutil.which", lambda *_, **__: None)


def test_a_site_without_bubblewrap_pauses_until_it_is_installed(tmp_path, monkeypatch, caplog):
    settings = DeviceSettings(name="north", sandbox=Sandbox())
    record = SiteRecord(tmp_path)
    supervisor = Supervisor("north", "amqp://broker.test", tmp_path, lambda: settings, record=record)
    monkeypatch.setattr(readiness, "RETRY_S", 0)
    with monkeypatch.context() as patch:
        patch.setattr("shutil.which", lambda *_, **__: None)
        supervisor.want([(RUN, b"")])
        supervisor.tend()
        assert (supervisor.paused(), supervisor.activities()) == ("its sandbox cannot start", {})
    (fault,) = record.faults()
    assert "bwrap is missing. Install bubblewrap" in fault
    assert caplog.messages == [fault]
    assert (supervisor.paused(), record.faults()) == ("", [])


def test_the_check_has_the_files_and_variables_of_a_run_and_follows_their_changes(tmp_path):
    """A package without `__init__.py` stands for software that the sandbox does not find by itself."""
    (tmp_path / "code/unlisted").mkdir(parents=True)
    (tmp_path / "code/sitecustomize.py").write_text(NEEDS_UNLISTED)
    (tmp_path / "north").mkdir()
    settings = DeviceSettings(name="north", sandbox=Sandbox())
    record = SiteRecord(tmp_path / "north")
    supervisor = Supervisor("north", "amqp://broker.test", record.folder, lambda: settings, record=record)
    assert supervisor.paused() == ""
    settings = replace(settings, environment={"PYTHONPATH": str(tmp_path / "code")})
    assert supervisor.paused() == "its sandbox cannot start"
    (fault,) = record.faults()
    assert "No module named 'unlisted'. Python or RoleML may need files that the sandbox hides" in fault
    settings = replace(settings, sandbox=Sandbox([str(tmp_path / "code/unlisted")]))
    assert (supervisor.paused(), record.faults()) == ("", [])


def test_a_run_opens_a_listed_device_but_none_in_a_listed_folder(tmp_path):
    """An outer sandbox provides the devices, since only root could create them."""
    program = f"""
import contextlib, pathlib, subprocess
from {confined.__module__} import confined
from {view_of_all_runs.__module__} import Sandbox, view_of_all_runs
view = view_of_all_runs(Sandbox(["/dev/nvgpu/ctrl", "/dev/folder"]), {{}}, [])
script = "cd /dev; for each in nvgpu/* folder/*; do (: <> $each) && echo $each; done"
with contextlib.ExitStack() as resources:
    command = confined(["/bin/sh", "-c", script], view, pathlib.Path("/"), resources)
    subprocess.run(command.words, pass_fds=command.descriptors)
"""
    machine = [find_bubblewrap(), "--bind", "/", "/", "--dev", "/dev"]
    for name in ("nvgpu/ctrl", "nvgpu/other", "folder/ctrl"):
        machine += ["--dev-bind", "/dev/zero", f"/dev/{name}"]
    done = subprocess.run(
        [*machine, sys.executable, "-c", program], cwd=ROOT, capture_output=True, text=True, check=True
    )
    assert done.stdout.split() == ["nvgpu/ctrl"]
    assert "folder/ctrl: Permission denied" in done.stderr


def test_a_run_fails_if_bubblewrap_vanishes_after_the_check(tmp_path, monkeypatch):
    packed = read_submission(write(tmp_path / "study.yaml", network_run())).pack()
    settings = DeviceSettings(name="north", sandbox=Sandbox(), data={"*": str(tmp_path / "study.yaml")})
    supervisor = Supervisor("north", "amqp://broker.test", tmp_path / "north", lambda: settings)
    (tmp_path / "north").mkdir()
    assert supervisor.paused() == ""
    monkeypatch.setattr("shutil.which", lambda *_, **__: None)
    supervisor.want([(RUN, packed)])
    supervisor.tend()
    activity = supervisor.activities()["token"]
    assert (activity.state, "bwrap is not installed" in activity.error) == ("failed", True)


def test_a_trial_follows_a_rule_that_was_written_while_the_site_was_off(tmp_path, without_bubblewrap):
    submission = read_submission(write(tmp_path / "study.yaml", network_run()))
    record = SiteRecord(tmp_path)
    record.verdict(replace(RUN, hosts={}), submission, Use(roles=["epoch"]), asks=True)
    file = write(tmp_path / "north.yaml", {"sandbox": True})
    waiting = WaitingRuns(tmp_path, str(file), [str(file)])
    waiting.update(DeviceSettings(name="north"), {submission.digest: (RUN, submission.pack())})
    with pytest.raises(CommandError, match="does not try run 1, since its sandbox cannot start: The program"):
        try_run(record, "1")


def test_a_moved_site_gets_no_trial_with_the_rules_of_its_former_place(tmp_path):
    submission = read_submission(write(tmp_path / "study.yaml", network_run()))
    folder = tmp_path / "former"
    folder.mkdir()
    SiteRecord(folder).verdict(replace(RUN, hosts={}), submission, Use(roles=["epoch"]), asks=True)
    waiting = WaitingRuns(folder, str(write(tmp_path / "north.yaml", {"sandbox": False})))
    waiting.update(DeviceSettings(name="north"), {submission.digest: (RUN, submission.pack())})
    with pytest.raises(CommandError, match="has moved; start it with 'roleml join'"):
        try_run(SiteRecord(folder.rename(tmp_path / "moved")), "1")


def test_code_that_was_shown_with_a_sandbox_gets_no_trial_without_one(tmp_path):
    submission = read_submission(write(tmp_path / "study.yaml", network_run()))
    record = SiteRecord(tmp_path)
    record.verdict(replace(RUN, hosts={}), submission, Use(signed=True, protection=[SANDBOX]), asks=True)
    waiting = WaitingRuns(tmp_path, str(write(tmp_path / "north.yaml", {"sandbox": False})))
    waiting.update(DeviceSettings(name="north"), {submission.digest: (RUN, submission.pack())})
    with pytest.raises(CommandError, match="was meant for a sandbox"):
        try_run(record, "1")


def test_the_doctor_names_the_obstacle(tmp_path, without_bubblewrap):
    keys = {"broker": "amqp://north@broker.test/study", "password": "secret", "sandbox": True}
    _, finding = itertools.islice(examine_invitation(write(tmp_path / "north.yaml", keys)), 2)
    assert (finding.level, finding.code) == ("error", "RML-B023")
    assert "Install bubblewrap" in finding.remedy


def obstacle_under(*wrapper):
    environment = {**os.environ, "PYTHONPATH": str(ROOT)}
    command = [*wrapper, sys.executable, "-c", PRINT_OBSTACLE]
    return subprocess.run(command, env=environment, capture_output=True, text=True, check=True).stdout.strip()


def test_a_system_that_forbids_namespaces_is_named():
    forbid = 'echo 0 > /proc/sys/user/max_user_namespaces && exec "$@"'  # only within this user namespace
    obstacle = obstacle_under("unshare", "--user", "--map-root-user", "sh", "-c", forbid, "sh")
    assert obstacle.startswith("bwrap: ")
    assert "sysctl user.max_user_namespaces=10000" in obstacle


def test_the_sandbox_starts_under_the_restrictions_of_our_unit(tmp_path, capsys):
    keys = {"broker": "amqp://north@broker.test/study", "password": "secret", "sandbox": True}
    assert main(["join", str(write(tmp_path / "north.yaml", keys)), "--systemd"]) == 0
    unit = capsys.readouterr().out
    assert os.environ["PATH"] in unit
    restrictions = [line for line in unit.splitlines() if line.startswith(("No", "Restrict", "Pr", "System"))]
    assert "\nOOMPolicy=continue\n" in unit  # by default, systemd would restart the site with a killed run
    assert restrictions == ["NoNewPrivileges=true"]
    assert obstacle_under("setpriv", "--no-new-privs") == ""


@pytest.mark.parametrize(
    ("name", "text", "advice"),
    [
        ("proc/sys/kernel/apparmor_restrict_unprivileged_userns", "1\n", "into /etc/apparmor.d/bwrap"),
        ("proc/sys/kernel/unprivileged_userns_clone", "0\n", "kernel.unprivileged_userns_clone=1"),
        (".dockerenv", "", "seccomp=unconfined"),
        ("run/.containerenv", "", "This is a container"),
        ("proc/self/status", "NoNewPrivs:\t1\n", "remove the line NoNewPrivileges"),
    ],
)
def test_each_restriction_has_its_advice(tmp_path, monkeypatch, name, text, advice):
    monkeypatch.delenv("INVOCATION_ID", raising=False)
    program = tmp_path / "bwrap"
    program.touch()
    program.chmod(0o4600)
    assert advice_on_start(str(program), tmp_path) == []
    (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
    (tmp_path / name).write_text(text)
    assert [advice in each for each in advice_on_start(str(program), tmp_path)] == [True]


def test_the_owner_is_told_to_compile_a_package_without_bytecode(tmp_path, monkeypatch):
    (tmp_path / "large").mkdir()
    (tmp_path / "large/__init__.py").touch()
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(sys, "pycache_prefix", None)
    assert advice_on_bytecode(["absent", "large"]).endswith(f"-m compileall -q {tmp_path}")
    compileall.compile_dir(tmp_path, quiet=1)
    assert advice_on_bytecode(["absent", "large"]) == ""


def test_bubblewrap_is_found_beside_python_but_not_in_the_working_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for folder in (tmp_path, tmp_path / "bin"):
        folder.mkdir(exist_ok=True)
        (folder / "bwrap").touch(0o700)
    monkeypatch.setenv("PATH", ".:")
    monkeypatch.setattr(sys, "executable", str(tmp_path / "bin/python"))
    assert Path(find_bubblewrap()) == tmp_path / "bin/bwrap"
