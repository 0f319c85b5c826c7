"""A way to run `roleml` on Windows so that a test can press Ctrl-C or Ctrl-Break."""

from __future__ import annotations

from tests.windows.wine import Windows, WindowsProgram

_PROGRAM = """
import pathlib, runpy, signal, threading, time

def press_keys():
    while True:
        for file in pathlib.Path().glob("SIG*"):
            file.unlink()
            signal.raise_signal(getattr(signal, file.name))  # as the C library does for a key
        time.sleep(0.1)

threading.Thread(target=press_keys, daemon=True).start()
runpy.run_module("roleml", run_name="__main__", alter_sys=True)
"""
_SIGNALS = {"Ctrl-C": "SIGINT", "Ctrl-Break": "SIGBREAK"}


def start_with_keyboard(windows: Windows, *words: str, **environment: str) -> WindowsProgram:
    """Start a command of `roleml`. A test can have one such command at a time."""
    return windows.start("-c", _PROGRAM, *words, **environment)


def press(windows: Windows, key: str) -> None:
    (windows.folder / _SIGNALS[key]).touch()
