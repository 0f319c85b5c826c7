"""The contract between a supervisor and the process of a run: files, variables, signals and exit codes."""

from __future__ import annotations

import json
import os
import signal
from collections.abc import Mapping
from dataclasses import asdict, dataclass, field, replace
from pathlib import Path

from roleml.hub.common.formats import checked_content
from roleml.hub.common.messages import Assignment, from_mapping
from roleml.hub.common.submission import Study
from roleml.hub.common.untrusted_files import open_regular_file, replace_entry
from roleml.hub.site_rules.run_files import results_folder
from roleml.hub.site_rules.settings import OWN_KEYS, DeviceSettings
from roleml.library.floors import LOADER_WORKERS, SITE_ENCODING, SUBMITTED
from roleml.messaging.rabbitmq.errors import Limit
from roleml.shared.launchers import SITE_LAUNCHER

#: Files of a part: its `Job`, its submission, and the names of its queues and exchanges.
JOB = "job.json"
SUBMISSION = "submission"
DECLARED = "declared.txt"
#: The present `Assignment` of a live run, which its process follows without a restart.
ASSIGNMENT = "assignment.json"
#: The time of this file is the start of the part's first process, if the site has `max_seconds`.
BEGAN = "began"
#: A server that finds this file only saves the best model so far.
STOPPED = "stopped"
#: The file in which a process names the versions of the packages that it has imported.
IMPORTED = "imported.json"
#: The variable with the broker's URL, which may have a password.
BROKER = "ROLEML_RUN_BROKER"
#: Its value in an owner's trial, which sends nothing.
NO_BROKER_URL = "embedded://trial"
#: The signal for the end of a run. After SIGTERM, the run continues in another process.
END = getattr(signal, "SIGUSR1", signal.SIGTERM)  # Windows lacks it; only a hub tells the two apart
#: The exit codes of a process whose login, or whose queues, the broker has refused. An outage is `NO_BROKER`.
NO_LOGIN = 77
NO_QUEUES = 78
#: The exit code of a process whose `run()` has failed since its checkpoint did not fit on the disk.
NO_SPACE = 74
#: The exit codes of a process that has reached a limit of the broker.
AT_LIMIT = {limit: code for code, limit in enumerate(Limit, start=NO_QUEUES + 1)}


@dataclass(frozen=True)
class Job:
    """The input of a part's process."""

    assignment: Assignment
    settings: DeviceSettings
    #: the folder for its files, which remains after the run
    results: str
    #: the machine's secret for checksums of its data: see `site_checksum`
    secret: str = ""
    #: only for a trial: the site's file, and all files with its login, which a sandbox hides
    settings_file: str = ""
    login_files: list[str] = field(default_factory=list)
    #: True if the run's prints, files and versions may leave this machine: see `sharing_key`
    shares_output: bool = False

    @property
    def run_id(self) -> str:
        """The id that names the run's files on this machine: see `run_files.py`."""
        return Path(self.results).name

    def data_of(self, study: Study) -> list[str]:
        """Return the machine's data that count for the checksum wherever a run's own roles get them.

        Generated roles have datasets instead. Unless the run's output may leave, these are only the data that
        it has asked for, since the checksum would tell whether a file in other data exists.
        """
        if not study.actors:
            return []
        if self.shares_output:
            return list(self.settings.data.values())
        asked = study.fleet.data and self.settings.data_for(Path(study.fleet.data).name)
        return [asked] if asked else []

    @staticmethod
    def read(folder: Path) -> Job:
        """Return the job in the folder of a part. Raises CommandError if it has a later format."""
        file = folder / JOB
        return from_mapping(Job, checked_content(json.loads(file.read_text(encoding="utf-8")), file))

    @staticmethod
    def restore(folder: Path) -> Job:
        """Work like `read` for a part of an earlier process. The machine's folder may have moved since."""
        job = Job.read(folder)
        return replace(job, results=str(results_folder(folder.parent.parent, job.run_id)))

    def write(self, folder: Path) -> None:
        """Store the job in the folder of a part."""
        (folder / JOB).write_text(json.dumps(asdict(self)), encoding="utf-8")


def write_assignment(folder: Path, assignment: Assignment) -> None:
    """Replace the assignment in the folder of a live run's part. A reader never sees half of it."""
    replace_entry(folder / ASSIGNMENT, json.dumps(asdict(assignment)))


def read_assignment(folder: Path) -> Assignment:
    """Undo `write_assignment`. Raises OSError, and TypeError or ValueError for a damaged file."""
    with open_regular_file(folder, ASSIGNMENT) as file:
        return from_mapping(Assignment, json.load(file))


def process_environment(
    settings: DeviceSettings, machine_folder: Path, broker: str, inherited: Mapping[str, str] = os.environ
) -> dict[str, str]:
    """Return the environment variables for the process of a run, which connects to the URL `broker`."""
    environment = {"ROLEML_SHARE": "none", **inherited, **settings.environment, BROKER: broker}
    environment.pop("ROLEML_BROKER", None)
    environment.setdefault("USE_HUB_KERNELS", "0")  # else transformers downloads compiled code
    environment["PYTHONUNBUFFERED"] = "1"  # also for `printf` in compiled code, and for child processes
    environment[SUBMITTED] = "1"
    environment[SITE_LAUNCHER] = settings.launcher or ""
    environment[SITE_ENCODING] = settings.encoding or ""
    if settings.sites:
        environment["ROLEML_KEYS"] = str(machine_folder / OWN_KEYS)
    if environment.get("ROLEML_KEYS"):
        environment["ROLEML_KEYS"] = os.path.abspath(environment["ROLEML_KEYS"])
    if settings.loader_workers is not None:
        environment[LOADER_WORKERS] = str(settings.loader_workers)
    if settings.threads:
        for library in ("OMP", "OPENBLAS", "MKL"):
            environment[f"{library}_NUM_THREADS"] = str(settings.threads)
    return environment
