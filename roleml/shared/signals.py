"""The signals that stop a process, with the same meaning on each system.

Windows cannot send a signal to a process: `os.kill` always kills there. So a parent counts each SIGTERM in a
semaphore, and a thread of the child raises the signal.
"""

from __future__ import annotations

import os
import signal
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager

#: The variable with the name of that semaphore.
STOP_SEMAPHORE = "ROLEML_STOP_SEMAPHORE"
#: Windows lacks this signal, but a child that was killed has the exit code `-SIGKILL` there too.
SIGKILL: int = getattr(signal, "SIGKILL", 9)


def signal_name(exit_code: int) -> str:
    """Return the name of the signal for a negative exit code."""
    if exit_code == -SIGKILL:
        return "SIGKILL"
    try:
        return signal.Signals(-exit_code).name
    except ValueError:  # most real-time signals have no name
        return f"SIG{-exit_code}"


def signal_main_thread(number: int) -> None:
    """Send a signal to the main thread, from any native thread."""
    if sys.platform == "win32":
        if signal.getsignal(number) is signal.SIG_DFL:  # Windows would exit with 3, which means `NO_BROKER`
            os._exit(-number)
        signal.raise_signal(number)
    else:
        signal.pthread_kill(threading.main_thread().ident or 0, number)


def signal_own_process(number: int) -> None:
    """Send a signal to this process, as another process would."""
    if sys.platform == "win32":
        signal_main_thread(number)
    else:
        os.kill(os.getpid(), number)


def receive_parent_signals() -> None:
    """On Windows, let the SIGTERM of `Child.send_signal` reach this process. May be called again."""
    if sys.platform == "win32" and STOP_SEMAPHORE in os.environ:
        from roleml.shared import win32

        requests = win32.Semaphore(os.environ.pop(STOP_SEMAPHORE))  # it is not for our own children

        def receive(*, wait: bool) -> None:
            while requests.acquire(wait=wait):
                signal_main_thread(signal.SIGTERM)

        receive(wait=False)
        threading.Thread(target=receive, kwargs={"wait": True}, name="roleml-signals", daemon=True).start()


@contextmanager
def break_as_interrupt() -> Iterator[None]:
    """Treat Windows' Ctrl-Break as Ctrl-C in a block of the main thread, unless the program handles it."""
    number = getattr(signal, "SIGBREAK", None)
    is_main = threading.current_thread() is threading.main_thread()
    if number is None or not is_main or signal.getsignal(number) is not signal.SIG_DFL:
        yield
        return
    signal.signal(number, lambda *_: signal_main_thread(signal.SIGINT))
    try:
        yield
    finally:
        signal.signal(number, signal.SIG_DFL)
