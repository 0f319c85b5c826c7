"""The check that a machine's sandbox can start. If it cannot, the machine pauses: no run goes without it."""

from __future__ import annotations

import logging
import math
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from pathlib import Path

from roleml.hub.execution.job import NO_BROKER_URL, process_environment
from roleml.hub.execution.sandbox.advice import INSTALL, advice_on_start
from roleml.hub.execution.sandbox.bubblewrap import START_FOLDER, confined, find_bubblewrap
from roleml.hub.execution.sandbox.environment import inherited_variables
from roleml.hub.execution.sandbox.run_sandbox import private_paths, view_of_all_runs
from roleml.hub.execution.sandbox.software import TIMEOUT_S
from roleml.hub.site_rules.settings import DeviceSettings
from roleml.shared.error_output import traceback_end

logger = logging.getLogger("roleml.hub")

#: The reason for the pause that others read.
CANNOT_START = "its sandbox cannot start"
#: The pause between two checks while the sandbox cannot start.
RETRY_S = 30.0
_IMPORT = "import roleml.hub.execution.process"
_HIDDEN_SOFTWARE = (
    "Python or RoleML may need files that the sandbox hides. List their folders in this machine's file: "
    "sandbox: {read: [PATH]}"
)


def sandbox_obstacle(settings: DeviceSettings, machine_folder: Path, login_files: Sequence[str]) -> str:
    """Import RoleML with the files and variables that all runs get in a machine's sandbox.

    Return why that fails and what to do. The text is empty if it works, or if the machine has no sandbox.
    """
    if settings.sandbox is None:
        return ""
    if sys.platform != "linux":
        return "The rule 'sandbox' needs Linux"
    try:
        program = find_bubblewrap()
    except FileNotFoundError:
        return f"The program bwrap is missing. {INSTALL}"
    environment = process_environment(settings, machine_folder, NO_BROKER_URL, inherited_variables())
    try:
        with ExitStack() as resources:
            view = view_of_all_runs(settings.sandbox, environment, private_paths(machine_folder, login_files))
            command = confined([sys.executable, "-c", _IMPORT], view, Path("/"), resources)
            process = subprocess.run(
                command.words,
                env=environment,
                cwd=START_FOLDER,
                pass_fds=command.descriptors,
                start_new_session=True,
                stdin=subprocess.DEVNULL,
                capture_output=True,
                timeout=TIMEOUT_S,
                check=False,
            )
    except subprocess.TimeoutExpired:
        return f"{program} has not ended within {TIMEOUT_S:g} s"
    except (OSError, ValueError) as error:
        return str(error)
    if process.returncode == 0:
        return ""
    lines = process.stderr.decode(errors="replace").strip().splitlines()
    lines = lines[: traceback_end(lines)]
    cause = lines[-1].rstrip(".") if lines else f"{program} exits with {process.returncode}"
    if cause.startswith("bwrap: ") and not cause.startswith("bwrap: execvp"):
        return ". ".join([cause, *advice_on_start(program)])
    return f"{cause}. {_HIDDEN_SOFTWARE}"


class Readiness:
    """The last outcome of `sandbox_obstacle` on one machine. Thread-safe.

    `show` gets the explanation for the machine's owner, and an empty text when the obstacle has gone.
    """

    def __init__(
        self, name: str, show: Callable[[str], object], machine_folder: Path, login_files: Sequence[str]
    ) -> None:
        self._name = name
        self._show = show
        self._machine_folder = machine_folder
        self._login_files = login_files
        self._lock = threading.Lock()
        #: None until the owner has been told anything
        self._obstacle: str | None = None
        self._check_at_s = -math.inf
        #: the keys `sandbox` and `environment` at the last check
        self._checked: object = None

    def fault(self, settings: DeviceSettings) -> str:
        """Return the public reason for a pause, or an empty text. This checks the sandbox if that is due."""
        with self._lock:
            before = self._obstacle
            keys = (settings.sandbox, settings.environment)
            if keys != self._checked or time.monotonic() >= self._check_at_s:
                self._checked = keys
                self._obstacle = sandbox_obstacle(settings, self._machine_folder, self._login_files)
                self._check_at_s = time.monotonic() + RETRY_S if self._obstacle else math.inf
            obstacle = self._obstacle
        if obstacle != before:
            explanation = obstacle and f"{self._name} takes no part in runs, since {CANNOT_START}: {obstacle}"
            self._show(explanation or "")
            if explanation:
                logger.warning("%s", explanation)
            elif before:
                logger.info("%s takes part in runs again", self._name)
        return CANNOT_START if obstacle else ""

    def check_again(self) -> None:
        """Let the next call of `fault` check the sandbox, as after a process that has died."""
        with self._lock:
            self._check_at_s = -math.inf
