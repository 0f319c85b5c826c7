"""Programs for Windows that a test on Linux starts under Wine."""

from __future__ import annotations

import contextlib
import os
import subprocess
import time
from pathlib import Path, PureWindowsPath

import psutil

from tests.programs import ROOT

#: the folder that install.sh has set up
INSTALLATION = Path(os.environ.get("ROLEML_TEST_WINDOWS", ROOT / ".venv-windows")).absolute()
DRIVE_C = INSTALLATION / "prefix" / "drive_c"
#: Wine is slow, and its launcher may need several tries.
TIMEOUT_S = 400
#: Wine detaches the children of a program, so this variable tells to which test a process belongs.
_OWNER = "TEST_FOLDER_ON_WINDOWS"


class WindowsProgram:
    """A Python program on Windows, with its output and its errors in one file."""

    def __init__(self, process: subprocess.Popen, log: Path) -> None:
        self.process = process
        self._log = log

    @property
    def text(self) -> str:
        """The output so far. RoleML's commands write UTF-8, and other programs the code page 1252."""
        return self._log.read_text(encoding="utf-8", errors="replace")

    def line_with(self, text: str) -> str:
        """Wait for the first line with this text, and return it."""
        deadline = time.monotonic() + TIMEOUT_S
        while True:
            is_too_late = self.process.poll() is not None or time.monotonic() > deadline
            for line in self.text.splitlines():
                if text in line:
                    return line
            assert not is_too_late, f"{text!r} is not in the output:\n{self.text}"
            time.sleep(0.1)

    def end(self) -> int:
        """Wait for the end, and return the exit code. Linux keeps only its lowest eight bits."""
        with contextlib.suppress(subprocess.TimeoutExpired):
            return self.process.wait(TIMEOUT_S)
        raise AssertionError(f"the program has not ended:\n{self.text}")


class Windows:
    """The programs of one test. They work in `folder`, which is on drive C:."""

    def __init__(self, folder: Path, logs: Path) -> None:
        self.folder = folder
        self._logs = logs
        self._programs: list[WindowsProgram] = []

    def start(self, *arguments: str, **environment: str) -> WindowsProgram:
        """Start Python with these arguments, as in `start("-m", "roleml", "demo")`."""
        log = self._logs / f"windows-{len(self._programs) + 1}.log"
        with log.open("wb") as file:
            process = subprocess.Popen(
                [INSTALLATION / "python", *arguments],
                stdin=subprocess.DEVNULL,
                stdout=file,
                stderr=file,
                cwd=self.folder,
                env={**os.environ, "PYTHONUNBUFFERED": "1", _OWNER: str(self.folder), **environment},
            )
        self._programs.append(WindowsProgram(process, log))
        return self._programs[-1]

    def run(self, *arguments: str, **environment: str) -> tuple[int, str]:
        """Run Python to its end. Return its exit code and output."""
        program = self.start(*arguments, **environment)
        return program.end(), program.text

    def processes(self) -> list[psutil.Process]:
        """Return the running programs and their descendants, as Linux sees them."""
        found = []
        for process in psutil.process_iter(["name"]):
            with contextlib.suppress(psutil.Error):
                is_python = process.info["name"] in ("python.exe", "pythonw.exe")
                if is_python and process.environ().get(_OWNER) == str(self.folder):
                    found.append(process)
        return found

    def close(self) -> None:
        """Kill all programs and their children."""
        for program in self._programs:
            program.process.kill()
            program.process.wait()
        for process in self.processes():
            with contextlib.suppress(psutil.NoSuchProcess):
                process.kill()


def windows_path(path: Path) -> str:
    """Return the name that a path of Linux has on Windows. Whatever is not on C: is on Z:."""
    if path.is_relative_to(DRIVE_C):
        return str(PureWindowsPath("C:/", path.relative_to(DRIVE_C)))
    return str(PureWindowsPath("Z:/", path))
