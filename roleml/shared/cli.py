"""A command line inside a running program. Commands are functions; standard input has one per line."""

from __future__ import annotations

import argparse
import contextlib
import inspect
import io
import logging
import os
import selectors
import socket
import sys
import threading
import types
import typing
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from typing import Any, NoReturn

from roleml.shared.errors import RoleMLError
from roleml.shared.interfaces import Runnable
from roleml.shared.printable import printable
from roleml.shared.signatures import signature_of
from roleml.shared.suggestions import did_you_mean
from roleml.shared.tracebacks import with_frames

logger = logging.getLogger("roleml.cli")

_NOTHING = inspect.Parameter.empty


class CommandLineError(RoleMLError, ValueError):
    """A line is not a valid command. The text has the usage and the error."""

    code = "RML-L002"


class RuntimeCLI(Runnable):
    """A command line that reads commands until the end of its input, or until :meth:`stop`.

    Empty lines and those that begin with ``#`` are skipped. Words are split at blanks; there is no quoting.
    Commands run one after the other in the thread of :meth:`run`. Their exceptions are printed, and the last
    one is in ``failure``. With ``ends_at_failure``, it is the end of the input.
    """

    def __init__(self, title: str = "") -> None:
        self.title = title
        #: the lines to read instead of standard input
        self.lines: Iterable[str] | None = None
        self.ends_at_failure = False
        self.failure: Exception | None = None
        #: called at the end of the input
        self.on_eof: Callable[[], Any] = lambda: None
        self._parser = _Parser(prog="", add_help=False, color=False)  # its texts go into errors and logs
        self._commands = self._parser.add_subparsers(parser_class=_Parser, metavar="command", dest="command")
        self._funcs: dict[str, Callable[[argparse.Namespace, list[str]], Any]] = {}
        self._replaceable: set[str] = set()
        self._essential: dict[str, Callable[[BaseException], bool]] = {}
        #: the essential command that has failed
        self._blocked_by: str | None = None
        #: a warning that is logged before each command, except `help` and the essential ones
        self.reminder: str | None = None
        #: true once a command other than `help` has begun
        self.has_run_command = False
        #: true once :meth:`run` has begun, so that commands come from the input
        self.reads_input = False
        self._stopping = threading.Event()
        #: called by :meth:`stop`, for the command that runs
        self._on_stop: set[Callable[[], object]] | None = None
        self._wake: socket.socket | None = None
        self.add_command("help", self._help, expand_arguments=True)

    def add_command(
        self,
        name: str,
        func: Callable[..., Any],
        expand_arguments: bool = False,
        *,
        replaceable: bool = False,
        essential: bool | Callable[[BaseException], bool] = False,
        negatable: Collection[str] = (),
    ) -> argparse.ArgumentParser:
        """Make ``func`` a command, and return its parser, for help texts and further arguments.

        With ``expand_arguments`` the parser has an argument for each parameter of ``func``, which is called
        with their values. Parameters without a default are positional, the others are ``--name``. Values are
        converted to the annotated type; ``bool`` with a default is a flag that yields the opposite of the
        default. The ``negatable`` parameters get two flags instead: ``--name`` and ``--no-name``.

        Otherwise ``func`` is called with the namespace of the parser, and the list of unknown words.

        A later command of the same name can take the place of one that is ``replaceable``. If an
        ``essential`` command fails, the others are refused until it succeeds. If ``essential`` is a
        function, it gets the error, and decides whether this failure counts.

        Raises:
            ValueError: a command of that name already exists.
        """
        if name in self._replaceable:
            self._replaceable.remove(name)
            del self._funcs[name], self._commands.choices[name]
        if name in self._funcs:
            raise ValueError(f"the command {name!r} exists already; choose another name")
        if replaceable:
            self._replaceable.add(name)
        if essential:
            self._essential[name] = essential if callable(essential) else lambda _: True
        parser: argparse.ArgumentParser = self._commands.add_parser(
            name, prog=name, description=inspect.getdoc(func), help=_first_line(func)
        )
        if expand_arguments:
            parameters = _parameters(func)
            for parameter in parameters:
                _add_argument(parser, parameter, is_negatable=parameter.name in negatable)

            def run(namespace: argparse.Namespace, words: list[str]) -> Any:
                if words:
                    parser.error(f"unrecognized arguments: {' '.join(words)}")
                positional = [
                    getattr(namespace, each.name) for each in parameters if each.kind is each.POSITIONAL_ONLY
                ]
                named = {
                    each.name: getattr(namespace, each.name)
                    for each in parameters
                    if each.kind is not each.POSITIONAL_ONLY
                }
                return func(*positional, **named)

            self._funcs[name] = run
        else:
            self._funcs[name] = func
        return parser

    def execute(self, line: str) -> Any:
        """Run the command in one line, and return its result; ``None`` for an empty line.

        Raises:
            CommandLineError: there is no such command, its arguments are wrong, or an essential one failed.
            Exception: any error of the command.
        """
        words = line.removeprefix("\N{BOM}").split()
        if not words or words[0].startswith("#"):
            return None
        if words[0] not in self._funcs:
            raise CommandLineError(f"unknown command {words[0]!r}{did_you_mean(words[0], self._funcs)}")
        try:
            namespace, rest = self._parser.parse_known_args(words)
        except _HelpShownError:
            return None
        name = words[0]
        if self._blocked_by not in (None, name) and name != "help":
            raise CommandLineError(
                f"{name!r} was not run, because {self._blocked_by!r} failed; fix that, and try again"
            )
        self.has_run_command |= name != "help"
        outer = self._on_stop  # a command may execute others
        self._on_stop = set() if outer is None else outer
        blocked_by = self._blocked_by
        if name in self._essential:
            self._blocked_by = None
        elif self.reminder and name != "help":
            logger.warning("%s", self.reminder)
        try:
            return self._funcs[name](namespace, rest)
        except BaseException as error:
            if name in self._essential:
                self._blocked_by = name if self._essential[name](error) else blocked_by
            raise
        finally:
            self._on_stop = outer

    def when_stopped(self, callback: Callable[[], object]) -> Callable[[], None]:
        """Call ``callback`` if :meth:`stop` is called before the current command ends.

        It may be called twice. Does nothing if no command runs. Returns a function that removes it.
        """
        callbacks = self._on_stop
        if callbacks is None:
            return lambda: None
        callbacks.add(callback)
        if self._stopping.is_set():  # in the meantime
            callback()
        return lambda: callbacks.discard(callback)

    def run(self) -> None:
        self.reads_input = True
        for line in self._read():
            try:
                self.execute(line)
            except Exception as e:  # noqa: BLE001  # the user may correct it with the next command
                self.failure = e
                shown = f"{type(e).__name__}: {e}" if isinstance(e, RoleMLError | OSError) else repr(e)
                text = str(e) if isinstance(e, CommandLineError) else with_frames(f"[error] {shown}", e)
                print(printable(text, indent=""), file=sys.stderr)
            if self._stopping.is_set():
                return
            if self.failure is not None and self.ends_at_failure:
                break
        if not self._stopping.is_set():
            self.on_eof()

    @property
    def is_stopped(self) -> bool:
        """True once :meth:`stop` has been called."""
        return self._stopping.is_set()

    def stop(self) -> None:
        """End :meth:`run` after the current command, without waiting for another line."""
        self._stopping.set()
        for callback in list(self._on_stop or ()):
            callback()
        wake = self._wake
        if wake is not None:
            with contextlib.suppress(OSError):  # it has just been closed: run() is ending
                wake.send(b"\0")

    def _help(self) -> None:
        """Show the commands."""
        for _, parser in sorted(self._commands.choices.items()):
            usage = " ".join(parser.format_usage().removeprefix("usage: ").replace("[-h] ", "").split())
            print(f"  {usage}\n      {_summary(parser)}".rstrip())

    def _read(self) -> Iterator[str]:
        for line in self._read_input() if self.lines is None else self.lines:
            if self._stopping.is_set():
                return
            yield line.rstrip("\r\n")
        if not self._stopping.is_set():
            print("[info] EOF reached, CLI stopped")

    def _read_input(self) -> Iterator[str]:
        """Yield the lines of standard input, each after a prompt."""
        try:
            descriptor = sys.stdin.fileno()
        except OSError, ValueError, io.UnsupportedOperation:
            yield from self._prompted(sys.stdin)
            return
        encoding = sys.stdin.encoding or "utf-8"
        if sys.platform == "win32":
            from roleml.shared.windows_input import read_until

            pieces = read_until(self._stopping, descriptor, encoding)
        else:
            pieces = self._pieces_of(descriptor)
        yield from self._prompted(_lines_in(pieces, encoding))

    def _prompted(self, source: Iterable[str]) -> Iterator[str]:
        iterator = iter(source)
        while not self._stopping.is_set():
            print(f"{self.title}> ", end="", flush=True)
            line = next(iterator, None)
            if line is None:
                return
            yield line

    def _pieces_of(self, descriptor: int) -> Iterator[bytes]:
        """Yield the bytes of a file or terminal as they arrive, until its end or until :meth:`stop`.

        This reads the descriptor directly, because a thread that waits within ``sys.stdin`` cannot be
        interrupted.
        """
        wake, woken = socket.socketpair()
        self._wake = wake
        with wake, woken, selectors.DefaultSelector() as selector:
            selector.register(woken, selectors.EVENT_READ)
            regular = _register(selector, descriptor)
            while not self._stopping.is_set():
                ready = [] if regular else [key.fd for key, _ in selector.select()]
                if not regular and descriptor not in ready:
                    continue
                piece = os.read(descriptor, 65536)
                if not piece:
                    return
                yield piece


def in_notebook() -> bool:
    """Return True if this process is the kernel of a notebook."""
    ipython = sys.modules.get("IPython")  # a notebook has loaded it
    return ipython is not None and getattr(ipython.get_ipython(), "kernel", None) is not None


def _lines_in(pieces: Iterable[bytes], encoding: str) -> Iterator[str]:
    """Yield each line as soon as it is complete. The last one needs no line break."""
    rest = b""
    for piece in pieces:
        *lines, rest = (rest + piece).split(b"\n")
        yield from (line.decode(encoding, errors="replace") for line in lines)
    if rest:
        yield rest.decode(encoding, errors="replace")


def _register(selector: selectors.BaseSelector, descriptor: int) -> bool:
    """Watch an input. Returns True if reading it never blocks, as for a regular file."""
    try:
        selector.register(descriptor, selectors.EVENT_READ)
    except PermissionError:  # epoll refuses regular files
        return True
    return False


class _HelpShownError(Exception):
    pass


class _Parser(argparse.ArgumentParser):
    """A parser that raises an exception instead of ending the program."""

    def error(self, message: str) -> NoReturn:
        raise CommandLineError(f"{self.format_usage()}{self.prog}: {message}".strip())

    def exit(self, status: int = 0, message: str | None = None) -> NoReturn:
        raise _HelpShownError


def _first_line(func: Callable[..., Any]) -> str:
    return (inspect.getdoc(func) or "").partition("\n")[0]


def _summary(parser: argparse.ArgumentParser) -> str:
    return (parser.description or "").partition("\n")[0]


def _parameters(func: Callable[..., Any]) -> Sequence[inspect.Parameter]:
    """Return the parameters of a function, with resolved type annotations."""
    try:
        hints: Mapping[str, Any] = typing.get_type_hints(func)  # noqa: TID251
    except NameError, AttributeError, TypeError:  # names that exist for type checkers only
        hints = {}
    parameters = [
        each.replace(annotation=hints.get(each.name, each.annotation))
        for each in signature_of(func).parameters.values()
    ]
    return [each for each in parameters if each.kind not in (each.VAR_POSITIONAL, each.VAR_KEYWORD)]


def _add_argument(
    parser: argparse.ArgumentParser, parameter: inspect.Parameter, *, is_negatable: bool
) -> None:
    kind = _type_of(parameter.annotation)
    named = parameter.kind is parameter.KEYWORD_ONLY
    if parameter.default is _NOTHING and not named:
        parser.add_argument(parameter.name, type=kind)
    elif parameter.default is _NOTHING:
        parser.add_argument(f"--{parameter.name}", type=kind, required=True)
    elif is_negatable:
        parser.add_argument(
            f"--{parameter.name}", action=argparse.BooleanOptionalAction, default=parameter.default
        )
    elif isinstance(parameter.default, bool):
        action = "store_false" if parameter.default else "store_true"
        parser.add_argument(f"--{parameter.name}", action=action, default=parameter.default)
    else:
        parser.add_argument(
            f"--{parameter.name}",
            type=kind,
            default=parameter.default,
            help=f"(default: {parameter.default})",
        )


def _type_of(annotation: Any) -> Callable[[str], Any]:
    """Return the function that converts a word to a value."""
    if typing.get_origin(annotation) in (typing.Union, types.UnionType):
        members = [each for each in typing.get_args(annotation) if each is not types.NoneType]
        return _type_of(members[0]) if len(members) == 1 else str
    if annotation is bool:
        return _truth
    return annotation if isinstance(annotation, type) and annotation is not _NOTHING else str


def _truth(word: str) -> bool:
    if word.lower() in ("true", "yes", "on", "1"):
        return True
    if word.lower() in ("false", "no", "off", "0"):
        return False
    raise argparse.ArgumentTypeError(f"expected true or false, not {word!r}")
