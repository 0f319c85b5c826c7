"""The sandbox of one process of a run, or of an owner's trial."""

from __future__ import annotations

import logging
import os
import re
import shutil
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import replace
from pathlib import Path

from roleml.hub.common.lineage import lineage_folder
from roleml.hub.common.login import INVITATION
from roleml.hub.common.messages import HUB
from roleml.hub.common.submission import Packed, Submission
from roleml.hub.common.untrusted_files import open_regular_file, read_beginning, reclaim, replace_entry
from roleml.hub.execution.job import (
    BROKER,
    DECLARED,
    JOB,
    NO_BROKER_URL,
    SUBMISSION,
    Job,
    process_environment,
)
from roleml.hub.execution.journal import used_data_sets
from roleml.hub.execution.sandbox.advice import advice_on_error
from roleml.hub.execution.sandbox.bubblewrap import Command, confined
from roleml.hub.execution.sandbox.channel import CHANNEL, SupervisorEnd
from roleml.hub.execution.sandbox.environment import inherited_variables
from roleml.hub.execution.sandbox.file_view import Access, FileView, real_path
from roleml.hub.execution.sandbox.software import add_model_caches, add_software, modules_in
from roleml.hub.site_rules.enforcement import check_rules, payer_for
from roleml.hub.site_rules.keyring import KEY_LINE
from roleml.hub.site_rules.policy import own_configs, proposal_of, runs_script, without_forbidden_comparison
from roleml.hub.site_rules.rules import Sandbox
from roleml.hub.site_rules.run_files import personal_model_folder, scores_file
from roleml.hub.site_rules.tracebacks import ERROR_LOG
from roleml.library.secure import KEYS
from roleml.messaging.rabbitmq.url import BrokerURL
from roleml.shared import spool
from roleml.shared.paths import exists, is_dir
from roleml.shared.usage import CommandError

logger = logging.getLogger("roleml.hub")

#: the variables with the paths of a user's secrets, in case the owner is a user too
_USER_FILES = (INVITATION, "ROLEML_SIGN")
_PUBLIC_KEYS = "public.txt"
MOST_ERROR_BYTES = 1 << 16
#: The limits for the file `DECLARED`, and for each line of it. AMQP's names have at most 255 bytes.
MOST_DECLARED_BYTES = 1 << 20
LONGEST_DECLARATION_BYTES = 235


class RunSandbox:
    """The files, variables and connections of one process. Call `prepare`, then start it, then `close`."""

    def __init__(self, job: Job, folder: Path, login_files: Sequence[str]) -> None:
        """`folder` has the job and its submission. `login_files` have the machine's passwords and keys."""
        self._job = job
        self._folder = folder
        self._machine_folder = folder.parent.parent
        self._settings = replace(job.settings, folder=str(self._machine_folder))
        self._private = private_paths(self._machine_folder, login_files)
        self._view = FileView()
        self._workdir = folder
        self._temporary_folders: list[Path] = []
        #: the size of the run's error log before this process
        self._earlier_error_bytes = 0
        #: the variables for the command of `prepare`
        self.environment: dict[str, str] = {}

    def prepare(
        self, words: Sequence[str], packed: Packed, broker: BrokerURL | None, resources: ExitStack
    ) -> Command:
        """Return the command that runs `words` in the sandbox. Close `resources` once it has started.

        Without a `broker`, as in a trial, the process reaches nothing, and writes only into its folder.

        Raises:
            OSError, ValueError: the sandbox cannot be built, or the run breaks a rule of the site.
        """
        submission = Submission.unpack(packed, has_weights=False)
        submission = without_forbidden_comparison(self._settings, self._job.assignment, submission)
        payer = None
        if self._settings.name != HUB:
            run = proposal_of(self._settings, self._job.assignment, submission)
            check_rules(self._settings, run, submission.digest)  # the process cannot read the ledger
            payer = payer_for(self._settings, run, submission.digest)
        self.environment = process_environment(
            self._settings, self._machine_folder, NO_BROKER_URL, inherited_variables()
        )
        self._add_inputs(submission)
        self._add_own_folders()
        with suppress(FileNotFoundError):
            self._earlier_error_bytes = Path(self._job.results, ERROR_LOG).lstat().st_size
        descriptors = []
        if broker is not None:
            self._add_outputs()
            self._add_known_rows(submission)
            for file in broker.tls_files:
                self._view.add(file, even_if_hidden=True)
            channel = SupervisorEnd(broker, payer)
            descriptors.append(resources.enter_context(channel.open()).fileno())
            self.environment |= {BROKER: broker.for_sandbox(), CHANNEL: str(descriptors[0])}
        command = confined(words, self._view, self._folder, resources)
        return replace(command, descriptors=command.descriptors + descriptors)

    def advice(self, error: str) -> list[str]:
        """Return how to allow the hidden paths that an error or this process's tracebacks name."""
        with suppress(OSError), open_regular_file(Path(self._job.results), ERROR_LOG) as log:
            log.seek(self._earlier_error_bytes)
            error += "\n" + log.read(MOST_ERROR_BYTES).decode(errors="replace")
        return advice_on_error(error, self._can_allow, self._workdir)

    def close(self) -> None:
        """Take the run's folders back, after its process has ended."""
        for path in (*self._temporary_folders, self._folder, *_outputs(self._job, self._machine_folder)):
            with _warning_about(path):
                reclaim(path)
        for folder in self._temporary_folders:
            shutil.rmtree(folder, ignore_errors=True)
        _remove_empty_outputs(self._job, self._machine_folder)
        with _warning_about(self._folder / DECLARED):
            _keep_valid_declarations(self._folder / DECLARED, str(self._settings.name))

    def _add_inputs(self, submission: Submission) -> None:
        """Begin the view, with all that the run may read."""
        settings = self._settings
        assert settings.sandbox is not None
        configs = own_configs(settings, self._job.assignment, submission)
        data = [settings.data[name] for name in used_data_sets(configs, settings.data, submission.study)]
        readable = [*data, *settings.sandbox.read]
        other_data = set(map(real_path, settings.data.values())) - set(map(real_path, readable))
        keys = [Path(self.environment[KEYS])] if self.environment.get(KEYS) else []
        self._view = view_of_all_runs(
            settings.sandbox, self.environment, [*self._private, *other_data, *keys]
        )
        for path in data:
            self._view.add(path)
        for path in settings.data.values():  # the rule `columns` of another name may lead to the run's data
            self._view.add_links_to(path)
        for path in data:
            self._check_data(real_path(path), other_data)
        if settings.script and any(map(runs_script, configs.values())):
            script = Path(settings.script)
            self._workdir = script.parent
            for code in (script, *modules_in(script.parent), *modules_in(real_path(script).parent)):
                self._view.add(code)
        for folder in keys:
            self._add_keys(folder, configs)

    def _check_data(self, data: Path, other_data: set[Path]) -> None:
        """Raise ValueError if the run's data are hidden, and warn if another data set lies within them."""
        if data in map(real_path, self._private):
            raise ValueError("its sandbox hides its folder, which is also its data set; separate the two")
        for inner in sorted(each for each in other_data if each.is_relative_to(data)):
            logger.warning(
                "run %d does not get %s, which is another data set. If it is also part of %s, write: "
                "sandbox: {read: [%s]}",
                *(self._job.assignment.number, inner, data, inner),
            )

    def _add_keys(self, folder: Path, configs: Mapping[str, object]) -> None:
        """Add the public keys of all sites, and the signing keys of this machine's actors."""
        if self._settings.sites:  # the folder is the site's own, and gets new keys during an open run
            self._view.add(folder, even_if_hidden=True)
            return
        self._view.add(folder / _PUBLIC_KEYS)
        with suppress(OSError):  # the run says which file it lacks
            lines = KEY_LINE.findall((folder / _PUBLIC_KEYS).read_text(encoding="utf-8", errors="replace"))
            for actor in {line.partition(":")[0] for line in lines} & {self._settings.name, *configs}:
                self._view.add(folder / f"{actor}.key")

    def _add_own_folders(self) -> None:
        """Add the folder of the process, and a private one in each folder that is for temporary files."""
        self._view.add(self._folder, Access.WRITE)
        for name in (JOB, SUBMISSION):  # the supervisor reads them again
            self._view.add(self._folder / name)
        for variable in (spool.FOLDER, "TMPDIR"):
            shared = self.environment.get(variable, "")
            if os.path.isabs(shared) and os.path.isdir(shared):
                private = tempfile.mkdtemp(prefix="roleml-", dir=shared)
                self._temporary_folders.append(Path(private))
                self._view.add(private, Access.WRITE)
                self.environment[variable] = private

    def _add_outputs(self) -> None:
        """Add the places for the files that remain after the run. Only existing ones can be mounted."""
        if self._settings.name != HUB:
            personal_model_folder(self._machine_folder, self._job.run_id).mkdir(parents=True, exist_ok=True)
            scores = scores_file(self._machine_folder, self._job.run_id)
            scores.parent.mkdir(exist_ok=True)
            scores.touch()
        for path in _outputs(self._job, self._machine_folder):
            self._view.add(path, Access.WRITE)

    def _add_known_rows(self, submission: Submission) -> None:
        """Add the site's record of the rows that the run's model knows, and no record of another model."""
        folder = lineage_folder(self._machine_folder, submission.study)
        if folder is not None and self._settings.name != HUB:
            folder.mkdir(parents=True, exist_ok=True)
            self._view.add(folder, Access.WRITE)

    def _can_allow(self, path: Path) -> bool:
        is_private = any(path.is_relative_to(real_path(each)) for each in self._private)
        return not (is_private or self._view.shows(path))


def private_paths(machine_folder: Path, login_files: Sequence[str]) -> list[Path]:
    """Return the paths that not even `read` adds to a sandbox."""
    user_files = [Path(os.environ[name]).expanduser() for name in _USER_FILES if os.environ.get(name)]
    return [machine_folder, *map(Path, login_files), *user_files]


def view_of_all_runs(rule: Sandbox, environment: Mapping[str, str], hidden: Sequence[Path]) -> FileView:
    """Return a view with what every run gets: software, cached models, and the paths of `read`.

    A run can also write to a listed device, as the driver of a GPU needs. Raises as `add_software`.
    """
    view = FileView(hidden)
    add_software(view, environment)
    add_model_caches(view, environment)
    for path in map(Path, rule.read):
        view.add(path, Access.DEVICE if path.is_char_device() else Access.READ)
    return view


def reclaim_part(folder: Path) -> None:
    """Take back the folders of a part's last sandbox, which a killed machine had no time to close."""
    with suppress(OSError, ValueError, TypeError, CommandError):  # then no process has started in it
        if not os.access(folder, os.R_OK | os.W_OK | os.X_OK):
            folder.chmod(0o700)
        job = Job.restore(folder)
        if job.settings.sandbox is not None:
            RunSandbox(job, folder, ()).close()


def _outputs(job: Job, machine_folder: Path) -> Iterator[Path]:
    """Yield the places that a run writes, and that remain after it."""
    yield Path(job.results)
    if job.settings.name != HUB:
        yield personal_model_folder(machine_folder, job.run_id)
        yield scores_file(machine_folder, job.run_id)


@contextmanager
def _warning_about(path: Path) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        logger.warning("%s cannot be checked, so it is as the run has left it: %s", path, error)


def _keep_valid_declarations(file: Path, machine: str) -> None:
    """Keep only those names of queues and exchanges that the broker will let the supervisor delete."""
    if is_dir(file):
        shutil.rmtree(file)
    elif exists(file):
        form = re.compile(rf"{re.escape(machine)}\.@[0-9a-f]{{8}} \S+ .*")
        lines = read_beginning(file, MOST_DECLARED_BYTES).split("\n")[:-1]
        lines = [
            line for line in lines if line.isprintable() and len(line.encode()) <= LONGEST_DECLARATION_BYTES
        ]
        replace_entry(file, "".join(f"{line}\n" for line in dict.fromkeys(lines) if form.fullmatch(line)))


def _remove_empty_outputs(job: Job, machine_folder: Path) -> None:
    with suppress(OSError):  # it has a model
        personal_model_folder(machine_folder, job.run_id).rmdir()
    with suppress(OSError):
        scores = scores_file(machine_folder, job.run_id)
        if not scores.stat().st_size:
            scores.unlink()
