"""Several actors in separate processes: `roleml batch` as functions, and with the flags of RoleML 0.3."""

from __future__ import annotations

import argparse
import multiprocessing
import os
import sys
from collections.abc import Mapping, Sequence
from dataclasses import replace
from multiprocessing import Process
from pathlib import Path
from typing import Any

from roleml.cli.batch import launches_of, run_launches
from roleml.cli.launch import DEFAULT_ENTRIES, Launch, Profiling, add_arguments, refuse_containers
from roleml.cli.run import run_launch
from roleml.core.builders.actor import BaseActorBuilder
from roleml.hosting.foreground import tell
from roleml.hosting.processes import process_name, refuse_unreachable
from roleml.shared.output import use_utf8_streams
from roleml.shared.usage import CommandError

Builder = type[BaseActorBuilder[Any]]


def batch_initiate(
    actor_options: Sequence[Mapping[str, Any]],
    common_options: Mapping[str, Any] | None = None,
    *,
    actor_builder_cls: Builder | None = None,
    start: bool = True,
) -> list[Process]:
    """Create a process named `python-roleml-<actor>` for each actor. The caller joins them.

    `common_options` override the options of each actor. The start method is that of `multiprocessing`.
    On Linux, RoleML makes "fork" its default, so a script needs no `if __name__ == "__main__"`.

    Raises:
        ValueError: two actors have the same name, or several actors would use the embedded broker.
        ConfigError: the form of a configuration is wrong.
    """
    return _processes(actor_options, common_options, actor_builder_cls, None, start)


def batch_initiate_with_profiling(
    actor_options: Sequence[Mapping[str, Any]],
    common_options: Mapping[str, Any] | None = None,
    *,
    actor_builder_cls: Builder | None = None,
    save_path: str | os.PathLike[str] = ".",
    profiling_entries: int = DEFAULT_ENTRIES,
    start: bool = True,
) -> list[Process]:
    """Work like `batch_initiate`, and trace each actor to `<save_path>/profiler-<actor>.json`."""
    profiling = Profiling(Path(save_path).absolute(), profiling_entries)
    return _processes(actor_options, common_options, actor_builder_cls, profiling, start)


def _processes(
    actor_options: Sequence[Mapping[str, Any]],
    common_options: Mapping[str, Any] | None,
    builder_cls: Builder | None,
    profiling: Profiling | None,
    start: bool,
) -> list[Process]:
    launches = [
        Launch({**options, **(common_options or {})}, builder_cls=builder_cls, profiling=profiling)
        for options in actor_options
    ]
    try:
        refuse_unreachable(launches)
    except CommandError as error:
        raise ValueError(str(error)) from error
    processes = [
        Process(target=run_launch, args=(launch,), name=process_name(launch.name)) for launch in launches
    ]
    for process in processes if start else ():
        process.start()
    return processes


def run_actors_from_cli(
    *,
    builder_cls: Builder | None = None,
    default_workdir: str | None = None,
    default_profiling_save_path: str = "profiling",
    default_profiling_entries: int = DEFAULT_ENTRIES,
    arguments: Sequence[str] | None = None,
) -> None:
    """Run the actors that the command line (or `arguments`) describes, until they end or are interrupted.

    Raises:
        CommandError: a file or configuration is wrong, or the actors could not reach each other.
        SystemExit: an actor failed; the exit code is that of its process.
    """
    parser = argparse.ArgumentParser(description="Run several actors, each in its own process.")
    parser.add_argument("configs", metavar="profiles", nargs="+", help="file with a list under 'profiles'")
    parser.add_argument("-c", "--common-config", metavar="FILE", help="replaces keys of every actor")
    add_arguments(parser, profiling_entries=default_profiling_entries)
    parser.set_defaults(workdir=default_workdir, profiling_save_path=default_profiling_save_path)
    options = parser.parse_args(arguments)
    refuse_containers(options)
    launches = [replace(launch, builder_cls=builder_cls) for launch in launches_of(options)]
    # forked by default on Linux, so that a script needs no `if __name__ == "__main__"`
    code = run_launches(launches, context=multiprocessing.get_context())
    if code not in (0, 130, 143):
        raise SystemExit(code)


if __name__ == "__main__":
    use_utf8_streams()
    try:
        run_actors_from_cli()
    except (CommandError, OSError) as error:
        sys.exit(tell(sys.argv[0], error))
