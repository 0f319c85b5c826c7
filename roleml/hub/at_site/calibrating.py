"""A site's measurement of its own scales and threshold, for a delivered model that flags anomalies.

It reads the site's data and may run the submitter's code. So it has a process of its own, with the site's
rules and sandbox and without a login for the broker: see `calibration_process.py`.
"""

from __future__ import annotations

import shutil
import tempfile
import threading
from collections.abc import Mapping, Sequence
from concurrent.futures import Future
from pathlib import Path

from roleml.hub.at_site.trial import run_without_broker
from roleml.hub.common.messages import Assignment
from roleml.hub.common.untrusted_files import read_beginning
from roleml.hub.execution.job import Job
from roleml.hub.execution.sandbox.readiness import CANNOT_START, sandbox_obstacle
from roleml.hub.site_rules.settings import DeviceSettings
from roleml.runs.folder import CALIBRATION
from roleml.runs.newest_model import TRUSTED_CODE

_MOST_BYTES = 16 << 20


class Calibrating:
    """One measurement, which runs beside the site's check-ins."""

    def __init__(self, site_folder: Path, login_files: Sequence[str]) -> None:
        self._trials = site_folder.absolute() / "trials"
        self._login_files = login_files
        #: the text of the file `CALIBRATION`, or "" if only the owner can build the model. It raises
        #: OSError or ValueError after a failure, whose text is only for the owner.
        self.result: Future[str] = Future()

    def start(
        self, draft: Path, run: Assignment, settings: DeviceSettings, trusted_code: Mapping[str, bytes] | None
    ) -> None:
        """Measure for the model in `draft`. `trusted_code` is None unless the site trusts the run."""
        arguments = (draft, run, settings, trusted_code)
        threading.Thread(target=self._run, args=arguments, name="roleml-calibration", daemon=True).start()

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
                job = Job(
                    Assignment(run.number, run.owner, "trial"),
                    settings.without_login(),
                    str(folder / "results"),
                )
                module = "roleml.hub.at_site.calibration_process"
                has_worked, output = run_without_broker(module, job, folder, self._login_files)
                if not has_worked:
                    raise ValueError(output)
                file = folder / CALIBRATION
                text = read_beginning(file, _MOST_BYTES) if file.exists() else ""
            self.result.set_result(text)
        except Exception as error:  # noqa: BLE001  # the thread ends here, and the receiver reports it
            self.result.set_exception(error)


def _copy_inputs(draft: Path, trusted_code: Mapping[str, bytes] | None, folder: Path) -> None:
    """Fill the folder of the process with copies, so that it cannot change the model that is stored."""
    (folder / "results").mkdir()
    for file in draft.iterdir():
        if file.is_file() and file.name != CALIBRATION:
            shutil.copy(file, folder)
    if trusted_code is not None:
        (folder / TRUSTED_CODE).mkdir()
        for name, content in trusted_code.items():
            file = folder / TRUSTED_CODE / name
            file.parent.mkdir(parents=True, exist_ok=True)
            file.write_bytes(content)
