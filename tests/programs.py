"""An application in a folder, and programs that run it, for tests of the command line."""

from __future__ import annotations

import contextlib
import os
import select
import signal
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent

APPLICATION = '''
from __future__ import annotations

import os
import random
import sys
import threading

import roleml.essentials as rml


def print_line(*words: object) -> None:
    """Write a line at once. Unbuffered, `print` lets the log of another thread in between its words."""
    sys.stdout.write(" ".join(map(str, words)) + "\\n")
    sys.stdout.flush()


class Echo(rml.Role):
    @rml.Service(expand=True)
    def echo(self, caller, text: str) -> str:
        return text


class Asker(rml.Role, rml.Runnable):
    """A role that calls `echo` once."""

    def run(self) -> None:
        print_line(self.call("echo", "echo", {"text": "asked and answered"}))


class Drawing(rml.Role, rml.Runnable):
    """A role that prints a random number and the seed."""

    def run(self) -> None:
        print_line("drew", random.random(), "with seed", self.ctx.seed)


class Counting(rml.Role, rml.Runnable):
    """A role that counts its starts in checkpoints."""

    def __init__(self) -> None:
        super().__init__()
        self.lives = 0

    def state_dict(self) -> int:
        return self.lives

    def load_state_dict(self, state_dict: int) -> None:
        self.lives = state_dict

    def run(self) -> None:
        self.lives += 1
        self.save_checkpoint()
        print_line("life", self.lives)


class Failing(rml.Role, rml.Runnable):
    def run(self) -> None:
        raise ValueError("the disk is full")


class Unbuildable(rml.Role):
    def __init__(self) -> None:
        raise ValueError("there is no sensor")


class Stubborn(rml.Role, rml.Runnable):
    """A role that does not stop by itself."""

    def run(self) -> None:
        print_line("pid", os.getpid())
        threading.Event().wait()


class Stuck(Stubborn):
    """A role that blocks in `stop`."""

    def stop(self) -> None:
        threading.Event().wait()


class Patient(rml.Role, rml.Runnable):
    """A role that runs until it is stopped."""

    def __init__(self) -> None:
        super().__init__()
        self.asked = threading.Event()

    def run(self) -> None:
        print_line("pid", os.getpid())
        self.asked.wait()

    def stop(self) -> None:
        self.asked.set()


class Worker(rml.Role):
    """A role with an endless task."""

    @rml.Task(expand=True)
    def work(self, caller: rml.RoleInstanceID) -> None:
        print_line("working for", caller)
        threading.Event().wait()


class Quitter(rml.Role, rml.Runnable):
    """A role that stops its own actor."""

    def run(self) -> None:
        print_line("in", os.getcwd())
        self.base.stop()
'''


def write_application(folder: Path) -> None:
    """Write a module `application` with small roles."""
    (folder / "application.py").write_text(APPLICATION, encoding="utf-8")


class Program:
    """A process of `python -m ...` in a folder, with all its output in ``text``. A context manager."""

    def __init__(self, folder: Path, *arguments: str, **environment: str) -> None:
        self.text = ""
        self._process = subprocess.Popen(
            [sys.executable, "-m", *arguments],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            cwd=folder,
            env={**os.environ, "PYTHONPATH": str(ROOT), **environment},
        )

    def __enter__(self) -> Program:
        return self

    def __exit__(self, *_: object) -> None:
        self._process.kill()
        self._process.wait()
        for stream in (self._process.stdin, self._process.stdout):
            assert stream is not None
            with contextlib.suppress(BrokenPipeError):  # unread input
                stream.close()

    @property
    def pid(self) -> int:
        return self._process.pid

    def line_with(self, text: str) -> str:
        """Return the next line with this text. Only the time limit of the test ends the wait."""
        assert self._process.stdout is not None
        for line in self._process.stdout:
            self.text += line
            if text in line:
                return line.rstrip("\n")
        raise AssertionError(f"{text!r} is not in the output:\n{self.text}")

    def line_within(self, text: str, seconds: float) -> str | None:
        """Return the next line with this text, or `None` after so many seconds without output."""
        assert self._process.stdout is not None
        while select.select([self._process.stdout], [], [], seconds)[0]:
            line = self._process.stdout.readline()
            self.text += line
            if text in line:
                return line.rstrip("\n")
            assert line, f"{text!r} is not in the output:\n{self.text}"
        return None

    def write(self, text: str) -> None:
        """Write to the input of the program."""
        assert self._process.stdin is not None
        self._process.stdin.write(text)
        self._process.stdin.flush()

    def close_input(self) -> None:
        assert self._process.stdin is not None
        self._process.stdin.close()

    def interrupt(self) -> None:
        """Send SIGINT like Ctrl-C, but only to this process."""
        self._process.send_signal(signal.SIGINT)

    def kill(self) -> None:
        self._process.kill()

    def terminate(self) -> None:
        self._process.terminate()

    def end(self) -> int:
        """Wait for the end, and return the exit code."""
        assert self._process.stdout is not None
        self.text += self._process.stdout.read()
        return self._process.wait()


def run_program(folder: Path, *arguments: str, **environment: str) -> tuple[int, str]:
    """Run a program that ends by itself. Return its exit code and output."""
    with Program(folder, *arguments, **environment) as program:
        return program.end(), program.text
