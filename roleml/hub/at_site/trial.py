"""The owner's trial of a waiting run on one batch of her data.

The trial has a process of its own, which gets no login for the broker. It changes neither the record nor the
budget, so the site has nothing that it could tell the hub.
"""

from __future__ import annotations

import logging
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path
from typing import Any

from roleml.hub.common.messages import Assignment
from roleml.hub.common.submission import Packed
from roleml.hub.execution.job import JOB, NO_BROKER_URL, SUBMISSION, Job, process_environment
from roleml.hub.execution.sandbox.bubblewrap import START_FOLDER
from roleml.hub.execution.sandbox.readiness import CANNOT_START, sandbox_obstacle
from roleml.hub.execution.sandbox.run_sandbox import RunSandbox
from roleml.hub.site_rules.settings import DeviceSettings, read_sandbox_rule
from roleml.hub.site_rules.site_record import SiteRecord
from roleml.hub.site_rules.trust import with_trusted_digest
from roleml.shared.paths import exists
from roleml.shared.usage import CommandError

logger = logging.getLogger("roleml.hub")

#: the folder, within that of a site, with the job and the submission of each waiting run by its digest
WAITING = "waiting"
TIMEOUT_S = 1800.0
_TRIALS = "trials"


class WaitingRuns:
    """The files that a trial needs. The site writes them, since only it knows all its settings."""

    def __init__(self, device_folder: Path, settings_file: str = "", login_files: Sequence[str] = ()) -> None:
        self._settings_file = settings_file
        #: the files with the site's passwords and keys, which a sandbox hides
        self.login_files = list(login_files)
        self._folder = device_folder / WAITING
        self._written: dict[str, Job] | None = None

    def update(self, settings: DeviceSettings, runs: Mapping[str, tuple[Assignment, Packed]]) -> None:
        """Store these runs, each with its packed submission by its digest, and delete all others."""
        jobs = {
            digest: Job(
                Assignment(run.number, run.owner, "trial", continues_own_model=run.continues_own_model),
                settings.without_login(),
                str(self._folder.parent.resolve() / _TRIALS),
                settings_file=self._settings_file,
                login_files=self.login_files,
            )
            for digest, (run, _) in runs.items()
        }
        if jobs == self._written:
            return
        self._written = jobs
        shutil.rmtree(self._folder, ignore_errors=True)
        try:
            for digest, (_, packed) in runs.items():
                (self._folder / digest).mkdir(parents=True)
                (self._folder / digest / SUBMISSION).write_bytes(packed)
                jobs[digest].write(self._folder / digest)
        except OSError as error:
            logger.warning("the waiting runs cannot be stored for a trial: %s", error)


def try_run(record: SiteRecord, id: str) -> tuple[bool, str]:
    """Try a waiting run on one batch. Return True if that has worked, and the uncensored output.

    Raises:
        CommandError: the run does not wait, its code is not trusted, the site is not running, or its sandbox
            is gone or cannot start.
        ConfigError: the site's file is invalid, so it may demand a sandbox.
    """
    run = record.find(id)
    if run.state != "waiting":
        raise CommandError(f"run {id} is not waiting for approval; its state is: {run.state}")
    record.require_trust(run)
    device_folder = record.folder.absolute()
    stored = device_folder / WAITING / run.digest
    if not exists(stored / JOB):
        raise CommandError(f"the site has not stored run {id} for a trial; start it with 'roleml join'")
    job = Job.read(stored)
    if job.results not in ("", str(device_folder.resolve() / _TRIALS)):  # it names the site's former files
        raise CommandError("the site's folder has moved; start it with 'roleml join' before you try a run")
    settings = with_trusted_digest(job.settings, run.owner, run.trusted_digest)
    if job.settings_file:  # the site may have been off since the owner has written the rule
        settings = replace(settings, sandbox=read_sandbox_rule(Path(job.settings_file)))
    if run.is_sandboxed and settings.sandbox is None:
        raise CommandError(
            f"run {id} was meant for a sandbox, but the site's file has lost that rule. Restore the rule, "
            "or let the site connect to its hub so that it asks you again"
        )
    obstacle = sandbox_obstacle(settings, device_folder, job.login_files)
    if obstacle:
        raise CommandError(f"the site does not try run {id}, since {CANNOT_START}: {obstacle}")
    (device_folder / _TRIALS).mkdir(exist_ok=True)
    with tempfile.TemporaryDirectory(dir=device_folder / _TRIALS, ignore_cleanup_errors=True) as name:
        folder = Path(name)
        (folder / "results").mkdir()
        shutil.copy(stored / SUBMISSION, folder)
        assignment = replace(job.assignment, number=run.number, owner=run.owner)
        trial = Job(assignment, replace(settings, max_seconds=None), str(folder / "results"))
        has_worked, output = run_without_broker(
            "roleml.hub.at_site.trial_process", trial, folder, job.login_files
        )
    # The trial's copy of the code is gone, so tracebacks name the copy in the record.
    return has_worked, output.replace(str(folder / "code"), str(record.files_of(run) / "code"))


def run_without_broker(module: str, job: Job, folder: Path, login_files: Sequence[str]) -> tuple[bool, str]:
    """Run a module on a job, in the site's sandbox if it has one. Return its success and its output.

    `folder` has the submission, and lies two levels below the site's folder.
    """
    job.write(folder)
    words = [sys.executable, "-u", "-m", module, str(folder)]
    if job.settings.sandbox is not None:
        return _run_in_sandbox(words, RunSandbox(job, folder, login_files), folder)
    environment = process_environment(job.settings, folder.parent.parent, NO_BROKER_URL)
    environment.pop("ROLEML_BROKER_PASSWORD", None)
    environment["PYTHONIOENCODING"] = "utf-8:backslashreplace"
    return _run_to_end(words, cwd=folder, env=environment)


def _run_in_sandbox(words: list[str], sandbox: RunSandbox, folder: Path) -> tuple[bool, str]:
    """Do as `_run_to_end`, in a sandbox. After a failure, the output ends with advice on hidden paths."""
    with ExitStack() as resources:
        resources.callback(sandbox.close)
        try:
            command = sandbox.prepare(words, (folder / SUBMISSION).read_bytes(), None, resources)
        except ValueError as error:
            return False, f"the site refuses the run: {error}"
        has_worked, output = _run_to_end(
            command.words,
            cwd=START_FOLDER,
            env=sandbox.environment,
            pass_fds=command.descriptors,
            start_new_session=True,
        )
    if not has_worked:
        output = "\n".join([output, *sandbox.advice(output)])
    return has_worked, output


def _run_to_end(words: list[str], **options: Any) -> tuple[bool, str]:
    """Run the process of a trial, with options of `subprocess.run`. Return its success and its output."""
    try:
        process = subprocess.run(
            words,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            timeout=TIMEOUT_S,
            check=False,
            **options,
        )
    except subprocess.TimeoutExpired:
        return False, f"the trial did not end within {TIMEOUT_S / 60:g} minutes"
    output = process.stdout.decode(errors="replace").replace(os.linesep, "\n").rstrip()
    return process.returncode == 0, output or f"its process exited with code {process.returncode}"
