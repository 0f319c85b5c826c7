"""The default start method of `multiprocessing` in a process that imports RoleML: "fork", where it works.

Python's own default is a fork server. Each of its processes runs the script again, cannot import the classes
of a notebook, and cannot receive a lambda or a local class. That concerns all code in a run: RoleML's
loaders, the user's own loaders and pools, and those of libraries such as Lightning. So RoleML replaces the
default itself, and all other modules ask `multiprocessing`. `forks.py` makes an actor safe to fork.
"""

from __future__ import annotations

import linecache
import multiprocessing
import sys
from collections.abc import Iterator


def fork_by_default() -> None:
    """Make "fork" the default start method, except on macOS and Windows. The program's own choice holds.

    Call this as early as possible. Each use of the default, even by a progress bar, fixes the start method,
    and `multiprocessing` does not record whether the program has chosen it.
    """
    if sys.platform in ("darwin", "win32"):
        return
    # Not `set_start_method`: the program's own call of it would then raise an error.
    vars(multiprocessing.context._default_context)["_default_context"] = multiprocessing.get_context("fork")
    if multiprocessing.get_start_method(allow_none=True) == "forkserver" and not _may_have_been_chosen():
        multiprocessing.set_start_method(None, force=True)


def _may_have_been_chosen() -> bool:
    """Return True if the start method comes from a parent process, or the user's code may have set it."""
    is_inherited = multiprocessing.parent_process() is not None
    return is_inherited or any("set_start_method(" in text for text in _program_texts())


def _program_texts() -> Iterator[str]:
    """Yield the command line, a notebook's cells, and the lines of the script and of the user's modules.

    An installed package counts as the user's if it is importing RoleML.
    """
    import inspect
    import site
    import sysconfig
    import traceback

    yield from sys.orig_argv
    yield from vars(sys.modules["__main__"]).get("_ih", ())  # IPython's history of inputs
    libraries = (sysconfig.get_path("stdlib"), site.getusersitepackages(), *site.getsitepackages())
    modules = list(sys.modules.values())
    loaded = (inspect.getattr_static(module, "__file__", None) for module in modules)  # some load lazily
    files = {file for file in loaded if isinstance(file, str) and not file.startswith(libraries)}
    files |= {frame.f_code.co_filename for frame, _ in traceback.walk_stack(sys._getframe())}
    for file in files - {__file__}:
        yield from linecache.getlines(file)
