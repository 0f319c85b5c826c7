"""Reading in the worker processes of torch's `DataLoader`.

RoleML chooses the *jobs*, such as the indices of each batch, and gives each job a seed. So the results do not
depend on the number of workers. Workers exist only during one pass, unless they are persistent.
"""

from __future__ import annotations

import ast
import errno
import linecache
import logging
import math
import multiprocessing
import os
import pickle
import random
import signal
import sys
import threading
import time
import traceback
import zlib
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property
from typing import Any, NamedTuple

from roleml.core.actor import rng_state
from roleml.core.logs import warn_once
from roleml.library.data.common.idle_workers import idle_loaders
from roleml.library.data.common.own_generators import Seeder, generator_seeders, seeding_methods
from roleml.library.data.common.pickling import SHARED_FROM_BYTES, PackedResult
from roleml.library.data.common.reader_tools import extra
from roleml.library.floors import LOADER_WORKERS
from roleml.shared.waiting import is_clock_virtual

logger = logging.getLogger("roleml.data")

#: the arguments of a `DataLoader` that only its workers use
_WORKER_ARGUMENTS = ("prefetch_factor", "timeout", "multiprocessing_context")
_PICKLING_ERRORS = (pickle.PickleError, AttributeError, TypeError)
_PARENT_CHECK_S = 0.2
_NO_ROOM = "the shared memory for a loader's workers is full"
_MAKE_ROOM = "give /dev/shm more room, as with Docker's --shm-size, or write 'loader_workers: 0'"


class Job(NamedTuple):
    """The argument for one call of a reading function, and the seed of its random numbers."""

    argument: Any
    seed: str


@dataclass(frozen=True)
class Workers:
    """The workers that the user has requested for some data."""

    count: int = 0
    #: further arguments for the `DataLoader`
    arguments: dict[str, Any] = field(default_factory=dict)
    pin_memory: bool = False
    #: each of the user's datasets that the workers read, with its `worker_init_fn` or None
    datasets: Sequence[tuple[Any, Any]] = ()
    #: True if the loader has `persistent_workers`
    are_persistent: bool = False
    #: True if each job also seeds the generators that the datasets keep, such as a `default_rng`
    seeds_own_generators: bool = False

    @staticmethod
    def of(dataset: Any, loader: Any, count: int | None, *, restarts_each_pass: bool = False) -> Workers:
        """Return the settings of a dataset's loader, if any. `count` replaces its `num_workers`.

        For `restarts_each_pass`, see `data/compat.py`.
        """
        if loader is None:
            workers = Workers(count or 0, datasets=[(dataset, None)])
        else:
            workers = Workers(
                loader.num_workers if count is None else count,
                {name: getattr(loader, name) for name in _WORKER_ARGUMENTS},
                loader.pin_memory,
                [(dataset, loader.worker_init_fn)],
            )
        if restarts_each_pass or not workers.count:
            return workers
        if count is None and _only_stacks_tensors(loader):
            return replace(workers, count=0)
        are_persistent = loader is not None and loader.persistent_workers
        return replace(workers, are_persistent=are_persistent, seeds_own_generators=True)

    @staticmethod
    def joined(several: Sequence[Workers]) -> Workers:
        """Return the settings for one pass over several datasets: those with the most workers."""
        largest = max(several, key=lambda each: each.count, default=Workers())
        return replace(largest, datasets=[entry for each in several for entry in each.datasets])

    def call(self, read: Callable[[Any], Any], argument: Any) -> Any:
        """Return `read(argument)`, from a worker if any are requested.

        Many datasets open a file at their first item. If that happened here, all later workers would share
        one position in that file.
        """
        if not self.count:
            return read(argument)
        (result,) = self.map(read, [Job(argument, "data")])
        return result

    def map(self, read: Callable[[Any], Any], jobs: Iterable[Job], *, owner: object = None) -> Generator[Any]:
        """Yield `read(job.argument)` for each job in order. The global generators stay as they are.

        An error of `read` is raised with its own type, text and notes. The workers end with the iterator,
        unless they have an `owner`. They then wait for its next call, which must have the same `read`.
        """
        reading = _Reading(read, self)
        if not self.count:
            yield from map(reading.read_here, jobs)
            return
        jobs = list(jobs)
        loader = None if owner is None else idle_loaders.pop(owner, None)
        if loader is None:
            loader, results = self._start(reading, jobs, persist=owner is not None)
        else:
            loader.sampler[:] = jobs
            with rng_state.waiting_for_processes():
                results = iter(loader)
        if loader is None:
            yield from results
            return
        try:
            for _ in jobs:
                yield _receive(results)
        except GeneratorExit:
            return
        except BaseException as error:
            owner = None
            traceback.clear_frames(error.__traceback__)  # torch's frames would keep its iterator
            raise
        finally:
            if owner is not None:
                idle_loaders[owner] = loader
            del loader, results  # this ends the workers

    def _start(self, reading: _Reading, jobs: Sequence[Job], *, persist: bool) -> tuple[Any, Iterator[Any]]:
        """Start the workers, and return torch's loader and iterator. Without a loader, this process reads."""
        count = min(self.count, len(jobs))
        limit = int(os.environ.get(LOADER_WORKERS) or count)
        if limit < count:
            warn_once(logger, "this machine's setting 'loader_workers' limits the workers that read the data")
            count = limit
        if not count:
            return None, map(reading.read_here, jobs)
        torch = extra("torch", "torch", "the option 'loader_workers'")
        method = _start_method(self.arguments.get("multiprocessing_context"))
        obstacle = _obstacle_to_processes(method)
        if obstacle is None:
            loader = torch.utils.data.DataLoader(
                _DatasetProxy(reading),
                sampler=list(jobs),
                persistent_workers=persist,
                batch_size=None,
                collate_fn=_unchanged,
                num_workers=count,
                worker_init_fn=reading.prepare_worker,
                pin_memory=self.pin_memory and torch.accelerator.is_available(),
                generator=torch.Generator().manual_seed(zlib.crc32(jobs[0].seed.encode())),
                **{**self.arguments, "multiprocessing_context": method},
            )
            if loader.pin_memory:
                reading.shared_from_bytes = 0
            is_single_job = len(jobs) == 1 and not persist
            try:
                if method != "fork" and is_single_job and not any(init for _, init in self.datasets):
                    # a new process takes seconds, and a copy also keeps open files out of the dataset
                    return None, map(pickle.loads(pickle.dumps(reading)).read_here, jobs)
                with rng_state.exclusive():  # a fork inherits the lock of a generator that is drawing
                    return loader, iter(loader)
            except OSError as error:
                if error.errno != errno.ENOSPC:
                    raise
                obstacle = f"{_NO_ROOM}; {_MAKE_ROOM}"  # their locks need it, too
            except _PICKLING_ERRORS as error:
                if method == "fork":
                    raise
                obstacle = f"the data cannot be sent to another process ({error})"
        warn_once(logger, f"the data are read without worker processes, because {obstacle}")
        return None, map(reading.read_here, jobs)


def _only_stacks_tensors(loader: Any) -> bool:
    """Return True if a loader runs none of the user's code, so that workers would only slow it down."""
    from torch.utils import data

    def is_plain(dataset: Any) -> bool:
        if type(dataset) is data.Subset:
            return is_plain(dataset.dataset)
        if type(dataset) is data.ConcatDataset:
            return all(map(is_plain, dataset.datasets))
        return type(dataset) in (data.TensorDataset, list)

    return loader.collate_fn is data.default_collate and is_plain(loader.dataset)


def _receive(results: Iterator[Any]) -> Any:
    """Wait for the next result of the workers, and return it, or raise its error."""
    with rng_state.waiting_for_processes():
        result = next(results)
    if isinstance(result, _Failure):
        raise result.error from WorkerError(result.traceback)
    if result.lacks_room:
        warn_once(logger, f"{_NO_ROOM}, which slows them down; {_MAKE_ROOM}")
    return result.unpack()


class WorkerError(Exception):
    """The traceback of an error in a worker. It is the cause of that error in the main process."""


class _Failure:
    """An error on its way out of a worker. torch would put the whole traceback into its text."""

    def __init__(self, error: Exception) -> None:
        self.traceback = "\n" + "".join(traceback.format_exception(error)).rstrip()
        if "</torch_" in str(error):  # a file in shared memory, into which torch collates a worker's batch
            error = OSError(f"{_NO_ROOM}; {_MAKE_ROOM}")
        try:
            self.error: Exception = pickle.loads(pickle.dumps(error))
        except _PICKLING_ERRORS:
            self.error = RuntimeError(f"{type(error).__name__}: {error}")
        vars(self.error)["__notes__"] = getattr(error, "__notes__", [])


class _Reading:
    """The work of one pass, of which each worker has a copy."""

    def __init__(self, read: Callable[[Any], Any], workers: Workers) -> None:
        self._read = read
        self._datasets = datasets = workers.datasets
        self._seeds_own_generators = workers.seeds_own_generators
        self._failure: _Failure | None = None
        #: the user's dataset that `get_worker_info().dataset` stands for
        self.dataset = datasets[0][0] if datasets else ()
        #: a smaller tensor leaves the worker through a pipe
        self.shared_from_bytes: float = SHARED_FROM_BYTES

    @cached_property
    def _seeders(self) -> list[Seeder]:
        """The functions that seed the datasets' own generators in the process that reads."""
        datasets = [dataset for dataset, _ in self._datasets]
        seeders = generator_seeders(datasets) if self._seeds_own_generators else []
        return seeders + [method for dataset in datasets for method in seeding_methods(dataset)]

    def prepare_worker(self, number: int) -> None:
        """Tie a new worker to the life of its parent, and call the user's `worker_init_fn`."""
        signal.signal(signal.SIGINT, signal.SIG_IGN)  # the parent decides how Ctrl-C ends a run
        threading.Thread(target=_end_with_parent, args=[os.getppid()], daemon=True).start()
        try:
            _ = self._seeders  # a generator that `worker_init_fn` makes keeps its seed
            for dataset, initialize in self._datasets:
                self.dataset = dataset
                if initialize is not None:
                    initialize(number)
        except Exception as error:  # noqa: BLE001  # the parent raises it
            self._failure = _Failure(error)

    def read_in_worker(self, job: Job) -> Any:
        """Return the `PackedResult` of a job, or its `_Failure`."""
        rng_state.seed(job.seed)
        if self._failure is not None:
            return self._failure
        try:
            packed = PackedResult.of(self._run(job), self.shared_from_bytes)
        except Exception as error:  # noqa: BLE001  # the parent raises it
            return _Failure(error)
        if packed.lacks_room:
            self.shared_from_bytes = math.inf
        return packed

    def read_here(self, job: Job) -> Any:
        """Return the result that a worker would give for a job."""
        with rng_state.seeded(job.seed):
            return self._run(job)

    def _run(self, job: Job) -> Any:
        for seed_generator in self._seeders:
            seed_generator(random.Random(job.seed).getrandbits(31))
        return self._read(job.argument)


class _DatasetProxy:
    """The dataset that torch gets, whose indices are jobs.

    Its attributes are those of the user's dataset, since a `worker_init_fn` often reads or sets them.
    """

    __slots__ = ("_roleml_reading",)

    def __init__(self, reading: _Reading) -> None:
        object.__setattr__(self, "_roleml_reading", reading)

    def __getitem__(self, index: Any) -> Any:
        if isinstance(index, Job):
            return self._roleml_reading.read_in_worker(index)
        return self._roleml_reading.dataset[index]

    def __len__(self) -> int:
        return len(self._roleml_reading.dataset)

    @property  # type: ignore[misc]  # a class attribute of each object
    def __class__(self) -> type:
        """The type of the user's dataset, so that `isinstance` sees through this proxy."""
        return type(self._roleml_reading.dataset)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._roleml_reading.dataset, name)

    def __setattr__(self, name: str, value: Any) -> None:
        setattr(self._roleml_reading.dataset, name, value)

    def __reduce_ex__(self, _: Any) -> tuple[Any, ...]:
        return _DatasetProxy, (self._roleml_reading,)


def _unchanged(result: Any) -> Any:
    return result


def _end_with_parent(parent_id: int) -> None:
    """End this worker if its parent is killed. torch's workers may then wait forever to send a batch."""
    parent = multiprocessing.parent_process()
    while os.getppid() == parent_id and parent is not None and parent.is_alive():
        time.sleep(_PARENT_CHECK_S)
    os._exit(1)


def _start_method(context: Any) -> str:
    """Return how a loader starts its workers, such as "fork", without fixing the default of this process."""
    chosen = (context or multiprocessing).get_start_method(allow_none=True)
    return chosen or multiprocessing.get_all_start_methods()[0]


def _obstacle_to_processes(method: str) -> str | None:
    """Return the reason why this process cannot safely start workers, or None."""
    if is_clock_virtual():
        return "the run has a virtual clock"
    if multiprocessing.current_process().daemon:
        return "a daemon process cannot start others"
    if method == "fork":
        return None
    main = vars(sys.modules["__main__"])
    if not os.path.isfile(main.get("__file__") or ""):
        return "a new process cannot import the classes of a notebook or a prompt"
    if not _is_within_main_guard(main):
        return "each would run the script again; put the training under `if __name__ == '__main__':`"
    return None


def _is_within_main_guard(main: dict[str, Any]) -> bool:
    """Tell whether the script with the globals `main` is now in a block that an import would skip."""
    if os.path.basename(main["__file__"]) == "__main__.py":  # a new process does not import it
        return True
    innermost = sys._current_frames().get(threading.main_thread().ident or 0)
    lines = [line for frame, line in traceback.walk_stack(innermost) if frame.f_globals is main]
    script = ast.parse("".join(linecache.getlines(main["__file__"])))
    conditions = (node for node in ast.walk(script) if isinstance(node, ast.If))
    guards = [node for node in conditions if "__name__" in ast.unparse(node.test)]
    if not lines:  # this process has imported the script, or the script has reached its end
        return bool(guards)
    return any(guard.lineno <= line <= (guard.end_lineno or 0) for guard in guards for line in lines)
