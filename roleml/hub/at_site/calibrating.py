"""A site's measurement of its own scales and threshold, for a delivered model that flags anomalies.

It reads the site's data and may run the submitter's code. So it has a process of its own, with the site's
rules and sandbox and without a login for the broker: see `calibration_process.py`. That process
also compares the site's present alarms under the new model and under the one in use.
"""

from __future__ import annotations

import logging
import shutil
import tempfile
import threading
from collections.abc import Mapping, Sequence
from concurrent.futures import Future
from contextlib import suppress
from pathlib import Path

from roleml.hub.at_site.trial import run_without_broker
from roleml.hub.common.messages import Assignment
from roleml.hub.common.untrusted_files import read_beginning
from roleml.hub.execution.job import Job
from roleml.hub.execution.sandbox.readiness import CANNOT_START, sandbox_obstacle
from roleml.hub.site_rules.settings import DeviceSettings
from roleml.library.floors import OWNER_WARNING
from roleml.library.prediction.ended_alarms import ENDED_ALARMS, recently_ended_alarms, write_ended_alarms
from roleml.runs.folder import CALIBRATION
from roleml.runs.newest_model import TRUSTED_CODE
from roleml.shared.paths import exists, is_file
from roleml.shared.printable import printable
from roleml.shared.replacing import replace_text

logger = logging.getLogger("roleml.hub")

_MOST_BYTES = 16 << 20
#: the folder of the process that has a copy of the model in use
IN_USE = "in-use"


class Calibrating:
    """One measurement, which runs beside the site's check-ins."""

    def __init__(self, site_folder: Path, login_files: Sequence[str], in_use: Path | None) -> None:
        """`in_use` is the folder of the calibrated model that the new one is to replace, if there is one."""
        self._trials = site_folder.absolute() / "trials"
        self._login_files = login_files
        self._in_use = in_use
        #: the texts of `CALIBRATION` and `ENDED_ALARMS` by these names, as far as the process has written
        #: them. It raises OSError or ValueError after a failure, whose text is only for the owner.
        self.result: Future[dict[str, str]] = Future()

    def start(
        self, draft: Path, run: Assignment, settings: DeviceSettings, trusted_code: Mapping[str, bytes] | None
    ) -> None:
        """Measure for the model in `draft`. `trusted_code` is None unless the site trusts the run."""
        arguments = (draft, run, settings, trusted_code)
        threading.Thread(target=self._run, args=arguments, name="roleml-calibration", daemon=True).start()

    def store(self, draft: Path, model_name: str) -> None:
        """Add the finished measurement to a model's draft. Raise ValueError if the model cannot be used."""
        error = self.result.exception()
        if error is not None:  # its text may describe the data, so the hub does not get it
            text = f"{model_name} cannot measure this site's data: {error}"
            logger.warning("%s", printable(text, indent="  "))
            if not exists(draft / CALIBRATION):
                raise ValueError("its scales and threshold cannot be measured; the site's log says why")
        texts = {} if error is not None else self.result.result()
        for name, text in texts.items():
            replace_text(draft / name, text)
        if not exists(draft / CALIBRATION):
            text = "%s is a Python object; pass it to federated.load, with a 'reference'"
            logger.info(text, printable(model_name))
        elif self._in_use is not None and ENDED_ALARMS not in texts:
            text = "%s may end present alarms: it could not be compared with the model in use"
            logger.warning(text, printable(model_name))
            write_ended_alarms(draft, recently_ended_alarms(self._in_use))

    def _run(
        self, draft: Path, run: Assignment, settings: DeviceSettings, trusted_code: Mapping[str, bytes] | None
    ) -> None:
        try:
            obstacle = sandbox_obstacle(settings, self._trials.parent, self._login_files)
            if obstacle:
                raise ValueError(f"{CANNOT_START}: {obstacle}")
            self._trials.mkdir(exist_ok=True)
            with tempfile.TemporaryDirectory(dir=self._trials, ignore_cleanup_errors=True) as name:
                folder = Path(name)
                _copy_inputs(draft, trusted_code, folder)
                if self._in_use is not None:
                    with suppress(OSError):  # a damaged model must not block its successor
                        shutil.copytree(
                            self._in_use, folder / IN_USE, ignore=shutil.ignore_patterns(TRUSTED_CODE)
                        )
                job = Job(
                    Assignment(run.number, run.owner, "trial"),
                    settings.without_login(),
                    str(folder / "results"),
                )
                module = "roleml.hub.at_site.calibration_process"
                has_worked, output = run_without_broker(module, job, folder, self._login_files)
                if has_worked:
                    _log_owner_warnings(output)
                else:
                    if not exists(folder / CALIBRATION):
                        raise ValueError(output)
                    text = f"the alarms of run {run.number} of {run.owner} cannot be compared: {output}"
                    logger.warning("%s", printable(text, indent="  "))
                written = [name for name in (CALIBRATION, ENDED_ALARMS) if exists(folder / name)]
                texts = {name: read_beginning(folder / name, _MOST_BYTES) for name in written}
            self.result.set_result(texts)
        except Exception as error:  # noqa: BLE001  # the thread ends here, and the receiver reports it
            self.result.set_exception(error)


def _log_owner_warnings(output: str) -> None:
    """Copy the lines of `warn_owner` from the output of the process to the site's own log."""
    for line in output.splitlines():
        if line.startswith(OWNER_WARNING):
            logger.warning("%s", printable(line))


def _copy_inputs(draft: Path, trusted_code: Mapping[str, bytes] | None, folder: Path) -> None:
    """Fill the folder of the process with copies, so that it cannot change the model that is stored."""
    (folder / "results").mkdir()
    for file in draft.iterdir():
        if is_file(file) and file.name != ENDED_ALARMS:
            shutil.copy(file, folder)
    if trusted_code is not None:
        (folder / TRUSTED_CODE).mkdir()
        for name, content in trusted_code.items():
            file = folder / TRUSTED_CODE / name
            file.parent.mkdir(parents=True, exist_ok=True)
            file.write_bytes(content)
