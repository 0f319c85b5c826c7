"""The check that a machine's sandbox can start. If it cannot, the machine pauses: no run goes without it."""

from __future__ import annotations

import logging
import math
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

from roleml.hub.execution.sandbox.advice import INSTALL, advice_on_start
from roleml.hub.execution.sandbox.bubblewrap import START_FOLDER, confined, find_bubblewrap
from roleml.hub.execution.sandbox.environment import inherited_variables
from roleml.hub.execution.sandbox.file_view import FileView
from roleml.hub.execution.sandbox.software import TIMEOUT_S, add_software

logger = logging.getLogger("roleml.hub")

#: The reason for the pause that others read.
CANNOT_START = "its sandbox cannot start"
#: The pause between two checks while the sandbox cannot start.
RETRY_S = 30.0


def sandbox_obstacle() -> str:
    """Start Python in a sandbox. Return why that fails and what to do, or an empty text."""
    if sys.platform != "linux":
        return "The rule 'sandbox' needs Linux"
    try:
        program = find_bubblewrap()
    except FileNotFoundError:
        return f"The program bwrap is missing. {INSTALL}"
    environment = inherited_variables()
    view = FileView()
    try:
        with ExitStack() as resources:
            add_software(view, environment)
            command = confined([sys.executable, "-c", ""], view, Path("/"), resources)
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
    output = " ".join(process.stderr.decode(errors="replace").split()).rstrip(".")
    return ". ".join([output or f"{program} exits with {process.returncode}", *advice_on_start(program)])


class Readiness:
    """The last outcome of `sandbox_obstacle` on one machine. Thread-safe.

    `show` gets the explanation for the machine's owner, and an empty text when the obstacle has gone.
    """

    def __init__(self, name: str, show: Callable[[str], object]) -> None:
        self._name = name
        self._show = show
        self._lock = threading.Lock()
        #: None until the owner has been told anything
        self._obstacle: str | None = None
        self._check_at_s = -math.inf

    def fault(self, *, is_required: bool) -> str:
        """Return the public reason for a pause, or an empty text. This checks the sandbox if that is due."""
        with self._lock:
            before = self._obstacle
            if not is_required:
                self._obstacle = ""
                self._check_at_s = -math.inf
            elif time.monotonic() >= self._check_at_s:
                self._obstacle = sandbox_obstacle()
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
