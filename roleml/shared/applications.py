"""The modules of applications, which are files in folders of their own.

Python has one table of imported modules, and two applications may have a module `roles` each. So the modules
of an application are in that table while it is in use, and later as long as nothing else has their names.
"""

from __future__ import annotations

import importlib
import logging
import os
import sys
import threading
from collections.abc import Container, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from importlib.machinery import ModuleSpec, PathFinder
from itertools import filterfalse
from types import ModuleType

from roleml.shared.forks import call_in_forks, renew_locks
from roleml.shared.module_files import (
    files_in,
    folder_of,
    has_source,
    imports_of,
    installed_at,
    is_hidden,
    place_of,
    same_file,
)
from roleml.shared.reimporting import (
    changed_files,
    delete_bytecode,
    imported_by_program,
    mark_outdated,
    note_import,
    outdated_imports,
    reload_calls,
    watch_imports,
)
from roleml.shared.units import some_of
from roleml.shared.waiting import LOOK_S

logger = logging.getLogger("roleml.imports")

#: The maximum number of files or modules that a warning names.
MOST_NAMES = 5
#: modules that are never replaced
_ALWAYS = {"__main__", "__mp_main__", "roleml"}
#: Notified when an application is no longer in use. Its lock guards all that follows, and Python's table.
_ended = threading.Condition()
call_in_forks(lambda: renew_locks(sys.modules[__name__]))
watch_imports()
#: All applications of this process by their folders, so that each module is executed once.
_known: dict[object, _Application] = {}
_in_use: list[_Application] = []
#: The names that `_index_new_modules` has seen in Python's table. With torch, there are thousands.
_indexed_names: set[str] = set()
#: the same names, by their top-level name
_names_by_top: dict[str, list[str]] = {}
#: the warnings since an application began
_told: set[str] = set()
#: the applications in whose context this code runs
_around: ContextVar[tuple[_Application, ...]] = ContextVar("roleml_applications", default=())


@contextmanager
def importing_from(folders: Iterable[str | os.PathLike[str]]) -> Iterator[None]:
    """Import modules from these folders within this context, in all threads.

    They take precedence over modules of the same names in other folders, even if those are imported already.
    Only modules of Python and of installed packages hide them, and a warning says so. If a file has changed
    since it was imported, all modules in the folders are imported again. That leaves the earlier module
    objects alone, and logs a warning if the program itself has imported any of them.

    Afterwards, Python's path and the modules of others are as before. The modules in the folders can still be
    imported by name, unless another module has that name.

    If another thread uses an application with modules of the same names, wait until it has ended.

    Raises:
        RuntimeError: this code itself runs in the context of such an application.
    """
    places = tuple(dict.fromkeys(os.path.abspath(folder) for folder in folders))
    application = _Application(places)
    with _ended:
        application = _known.setdefault((places, application.homes), application)
    _begin(application)
    token = _around.set((*_around.get(), application))
    try:
        yield
    finally:
        _around.reset(token)
        with _ended:
            application.end()
            _ended.notify_all()


def _begin(application: _Application) -> None:
    """Begin to use an application, as soon as no other one has modules of the same names."""
    told = False
    warning = None
    while True:
        with _ended:
            other = application.rival()
            if other is None:
                warning = application.begin()
                break
            if told:
                _ended.wait(LOOK_S)
                continue
        folders, others = (" and ".join(each.folders) for each in (application, other))
        both = f"{folders} has modules with the same names as {others}"
        if other in _around.get():
            raise RuntimeError(f"{both}, which is in use: rename them, or use another process")
        logger.warning("%s, which is in use: waiting for its end", both)
        told = True
    if warning:
        logger.warning("%s", warning)


def folders_in_use() -> list[str]:
    """Return the folders from which the modules of applications are imported."""
    return list(dict.fromkeys(folder for each in _in_use for folder in each.folders))


def hidden_file(name: str) -> str:
    """Name the file that a module hides: one of the same name, in an application that is in use.

    `name` is the dotted name of the module, or of something in it. The text is empty if it hides nothing.
    """
    return next((each.hidden[_top(name)] for each in _in_use if _top(name) in each.hidden), "")


def warn_if_hiding(name: str, user: str) -> None:
    """Log a warning, once while the application is in use, if a module hides a file: see `hidden_file`."""
    text = hidden_file(name)
    if text and text not in _told:
        _told.add(text)
        logger.warning("%s: %s", user, text)


class _Application:
    """The modules in some folders. While they are in use, it is one of Python's finders of modules."""

    def __init__(self, folders: tuple[str, ...]) -> None:
        self.folders = folders
        self.homes = frozenset(map(os.path.realpath, folders))
        #: a text for each module that is hidden, by its name
        self.hidden: dict[str, str] = {}
        self._specs: dict[str, ModuleSpec] = {}
        self._users = 0
        self._added: list[str] = []
        self._modules: dict[str, ModuleType] = {}
        #: modules of others: those with the same names, and those that earlier applications have left
        self._set_aside: dict[str, ModuleType] = {}
        self._left: dict[str, ModuleType] = {}

    def rival(self) -> _Application | None:
        """Return an application that is in use, and has other modules with the same names."""
        if self._users:
            return None
        self._search()
        for other in _in_use:
            common = self._specs.keys() & other._specs.keys()
            if any(place_of(self._specs[top]) != place_of(other._specs[top]) for top in common):
                return other
        return None

    def begin(self) -> str | None:
        """Put the modules into Python's table. Return the warning of `_drop_outdated`, if there is one."""
        self._users += 1
        if self._users > 1:
            return None
        _index_new_modules()
        folders = _folders()
        self._modules |= _modules_in(self.homes, folders)
        warning = self._drop_outdated()
        elsewhere = {home for each in _known.values() if each not in _in_use for home in each.homes}
        elsewhere -= {*self.homes, *map(os.path.realpath, sys.path)}
        foreign = (top for top, folder in folders.items() if folder in elsewhere)
        same_names = (top for top in self._specs if top in sys.modules and not self._owns(sys.modules[top]))
        self._left, self._set_aside = _take(foreign), _take(same_names)
        _put(self._modules)
        self._added = [folder for folder in self.folders if folder not in sys.path]
        sys.path += self._added  # for processes that are started by others
        sys.meta_path.insert(0, self)
        _in_use.append(self)
        _told.clear()
        return warning

    def _drop_outdated(self) -> str | None:
        """Drop the modules that must be imported again. Return a warning if the program has imported any."""
        import_order = list(sys.modules)  # Python lists a module after those that it imports
        if files := changed_files(self._modules):
            for file in files:
                delete_bytecode(file)
            cause = f"an edit of {some_of(files, MOST_NAMES)}"
            of_program = self._drop(list(self._modules))
        else:
            files, of_program = self._drop_importers_of_outdated()
            cause = f"two different imports of {some_of(files, MOST_NAMES)}"
        if not of_program:
            return None
        calls = "; ".join(reload_calls(import_order))
        remedy = f"call `{calls}`, and repeat any `from ... import`" if calls else "repeat its imports"
        return (
            f"because of {cause}, this run uses a fresh copy of these modules: "
            f"{some_of(of_program, MOST_NAMES)}. It does not see values that your program has set in them. "
            "Your program still has the old code, even in a class or object that it passes to a run. "
            f"To update your program, {remedy}"
        )

    def _drop_importers_of_outdated(self) -> tuple[list[str], list[str]]:
        """Drop the modules that use an outdated one, as a run's modules do after the user's reload of that.

        Return the files of the outdated modules, and the dropped modules that the program has imported.
        """
        files: list[str] = []
        of_program: list[str] = []
        while True:
            used = {name: outdated_imports(module) for name, module in self._modules.items()}
            importers = [name for name in used if used[name]]
            if not importers:
                return files, of_program
            files = files or sorted(set().union(*used.values()))
            of_program += self._drop(importers)

    def _drop(self, names: Iterable[str]) -> list[str]:
        """Mark modules as outdated, with their whole packages. Return those that the program has imported."""
        tops = set(map(_top, names))
        dropped = {name: self._modules.pop(name) for name in sorted(self._modules) if _top(name) in tops}
        of_program = imported_by_program(dropped)
        _take(dropped)
        mark_outdated(dropped.values())
        return of_program

    def end(self) -> None:
        self._users -= 1
        if self._users:
            return
        _in_use.remove(self)
        sys.meta_path.remove(self)
        for folder in set(self._added).difference(*(other.folders for other in _in_use)):
            sys.path.remove(folder)
        _index_new_modules()
        self._modules = _modules_in(self.homes, _folders())
        _take(name for name, it in self._modules.items() if name in self._set_aside or is_hidden(name, it))
        _put(self._set_aside)
        _put(self._left)
        self._set_aside, self._left = {}, {}

    def find_spec(
        self, name: str, path: Sequence[str] | None = None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        """Find a module of this application that is not yet imported."""
        if _top(name) not in self._specs:
            return None
        spec = PathFinder.find_spec(name, self.folders if path is None else path)
        if spec is None:
            return None
        if spec.submodule_search_locations is not None:  # Python would search its whole path for other parts
            spec.submodule_search_locations = list(spec.submodule_search_locations)
        note_import(spec, by_run=True, is_reload=target is not None)
        if self.hidden and spec.origin is not None and spec.origin.endswith(".py"):
            for imported in imports_of(spec.origin):
                warn_if_hiding(imported, spec.origin)
        return spec

    def _search(self) -> None:
        """Find the modules in the folders."""
        importlib.invalidate_caches()
        self._specs, self.hidden = {}, {}
        for top in {_top(file) for folder in self.folders for file in files_in(folder)}:
            spec = None if top.startswith("__") else PathFinder.find_spec(top, self.folders)
            if spec is None or not (spec.origin or has_source(spec)):
                continue
            place = installed_at(top)
            if place is None or (place == spec.origin and top != "roleml"):
                self._specs[top], place = spec, spec.origin
            found = (PathFinder.find_spec(top, [folder]) for folder in self.folders)
            others = [
                each.origin for each in found if each and each.origin and not same_file(each.origin, place)
            ]
            is_clone = top == "roleml" and spec.submodule_search_locations is not None
            if others and not is_clone:
                self.hidden[top] = f"{top!r} is {place}, which hides {others[0]}; rename that file"

    def _owns(self, module: ModuleType) -> bool:
        return folder_of(module) in self.homes


def _top(name: str) -> str:
    return name.partition(".")[0]


def _index_new_modules() -> None:
    """Add the latest imports to the index. `_folders` and `_imported` see only the modules in it."""
    for name in filterfalse(_indexed_names.__contains__, list(sys.modules)):
        _names_by_top.setdefault(_top(name), []).append(name)
        _indexed_names.add(name)


def _folders() -> dict[str, str | None]:
    """Return the folder of each imported module that is not in a package."""
    tops = [top for top in _names_by_top if top in sys.modules and top not in _ALWAYS]
    return {top: folder_of(sys.modules.get(top)) for top in tops}


def _modules_in(homes: Container[str | None], folders: Mapping[str, str | None]) -> dict[str, ModuleType]:
    """Return the imported modules and packages that lie in `homes`, with all modules in these packages."""
    return _imported(top for top, folder in folders.items() if folder in homes)


def _imported(names: Iterable[str]) -> dict[str, ModuleType]:
    """Return the imported modules with the same top-level names as these."""
    modules = {}
    for top in dict.fromkeys(map(_top, names)):
        for name in _names_by_top.get(top, ()):
            with suppress(KeyError):  # it has left the table
                modules[name] = sys.modules[name]
    return modules


def _take(names: Iterable[str]) -> dict[str, ModuleType]:
    """Remove modules with these names, and all modules in them, from Python's table, and return them."""
    return {name: sys.modules.pop(name) for name in _imported(names)}


def _put(modules: dict[str, ModuleType]) -> None:
    """Add modules to Python's table, except those with names that it has already."""
    present = set(map(_top, _imported(modules)))
    sys.modules.update({name: module for name, module in modules.items() if _top(name) not in present})
