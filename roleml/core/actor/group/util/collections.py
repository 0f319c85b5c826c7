"""Mergers for the results of a group, which know the members whose values must arrive."""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable, Iterable
from typing import Any

from roleml.core.actor.failures import mark_as_passed_on
from roleml.core.context import RoleInstanceID
from roleml.core.role.types import ErrorHandlingStrategy, TaskInvocation
from roleml.shared.collections.merger import KeyValueMerger, ValueMerger, as_kv_merger
from roleml.shared.deadline import Deadline
from roleml.shared.errors import RoleMLError
from roleml.shared.executors import waiting

logger = logging.getLogger(__name__)


#: Converts a pushed pair to the pair to merge. Raises `FilteredOut` for a value that must not be merged.
DataFilter = Callable[[Any, Any], tuple[Any, Any]]


class FilteredOut(Exception):
    """Raised by a data filter to leave out a value.

    With `still_count` its key counts as arrived; otherwise it does not. In the latter case, if the exception
    has a cause (`raise FilteredOut() from error`), `push` raises that error.
    """

    def __init__(self, still_count: bool = False) -> None:
        super().__init__(still_count)
        self.still_count = still_count


class MergerTimeoutError(RoleMLError, TimeoutError):
    """Not all values arrived in time. `missing` has the keys of the missing ones."""

    code = "RML-R013"

    def __init__(self, missing: Iterable[Any], timeout_s: float) -> None:
        self.missing = tuple(missing)
        self.timeout_s = timeout_s
        super().__init__(self.missing, timeout_s)

    def __str__(self) -> str:
        return f"no result within {self.timeout_s:g} s from {_listed(self.missing)}"


class MergingFailedError(RoleMLError, RuntimeError):
    """A value could not be merged. The cause is the error."""

    code = "RML-R014"


def _merging_failed(error: Exception) -> MergingFailedError:
    return MergingFailedError(f"a value could not be merged: {type(error).__name__}: {error}")


def _identity(key: Any, value: Any) -> tuple[Any, Any]:
    return key, value


def _listed(keys: Iterable[Any]) -> str:
    return ", ".join(map(str, keys))


class AsynchronousKeyValueMerger[Key, Value, MergedValue](KeyValueMerger[Key, Value, MergedValue]):
    """A thread-safe merger that returns the merged value once the values of all targets have arrived.

    Values go through `data_filter` (in the pushing threads, at once) and then into `merger`, one at a time.
    If the filter changes a key, the original key counts as arrived. With `allow_append`, a key may be pushed
    again. Without targets, any key is accepted and `result` does not wait.
    """

    def __init__(
        self,
        targets: Iterable[Key] | None,
        *,
        merger: KeyValueMerger[Any, Any, MergedValue] | ValueMerger[Any, MergedValue],
        data_filter: DataFilter = _identity,
        allow_append: bool = False,
    ) -> None:
        self._merger = as_kv_merger(merger)
        if not isinstance(self._merger, KeyValueMerger):
            raise TypeError(f"merger must be an instance of a KeyValueMerger or ValueMerger, not {merger!r}")
        if allow_append and not self._merger.allow_append:
            raise TypeError(f"{type(merger).__name__} accepts each key only once: remove allow_append")
        self._filter = data_filter
        self._allow_append = allow_append
        # The inner merger has its own lock, so that reading the state need not wait for it.
        self._merging = threading.RLock()
        self._changed = threading.Condition()
        self._targets = dict.fromkeys(targets or ())
        self._missing = dict(self._targets)
        self._taken: set[Key] = set()
        self._error: Exception | None = None

    @property
    def allow_append(self) -> bool:
        return self._allow_append

    @property
    def disposable(self) -> bool:
        return self._merger.disposable

    @property
    def missing(self) -> list[Key]:
        """The targets without a value so far."""
        with self._changed:
            return list(self._missing)

    def push(self, key: Key, value: Value) -> None:
        """Merge one value.

        An error here also makes a waiting `result` fail, unless `allow_append` is set.

        Raises:
            KeyError: the key is not a target.
            TypeError: the key was pushed before, and this merger does not `allow_append`.
            Exception: any error of the filter or the merger. The key then counts as not pushed.
        """
        try:
            self._take(key)
            try:
                arrived = self._merge_in(key, value)
            except BaseException:
                self._give_back(key)
                raise
        except Exception as e:
            with self._changed:
                self._error = e
                self._changed.notify_all()
            raise
        if arrived:
            with self._changed:
                self._missing.pop(key, None)
                self._changed.notify_all()
        else:
            self._give_back(key)

    def push_bulk(self, items: Iterable[tuple[Key, Value]]) -> None:
        """Push each pair. Stops at the first error."""
        for key, value in items:
            self.push(key, value)

    def result(self, timeout: float | None = None, ready_required: bool = True) -> MergedValue:
        """Wait until the values of all targets have arrived, and merge them.

        Without a `timeout` (seconds) this waits indefinitely, and regularly logs the targets that it waits
        for. With `ready_required=False`, a timeout does not raise an error: the values that have arrived are
        merged.

        Raises:
            MergerTimeoutError: some targets are still missing; the error names them.
            MergingFailedError: a push failed, before or while waiting; its cause is the error.
        """
        deadline = Deadline(timeout)
        while self._targets:
            with self._changed:
                with waiting():
                    self._changed.wait_for(lambda: self._failed or not self._missing, deadline.next_wait_s())
                error = self._error if self._failed else None
                missing = list(self._missing)
            if error is not None:
                raise _merging_failed(error) from error
            if not missing:
                break
            if timeout is not None and deadline.exhausted:
                if ready_required:
                    raise MergerTimeoutError(missing, timeout)
                break
            deadline.report(logger, "waiting for results of %s", _listed(missing))
        with self._merging:
            return self._merger.merge()

    def merge(self) -> MergedValue:
        """Wait for all targets, and merge: the same as `result()`."""
        return self.result()

    @property
    def _failed(self) -> bool:
        return self._error is not None and not self._allow_append

    def _take(self, key: Key) -> None:
        with self._changed:
            if self._targets and key not in self._targets:
                raise KeyError(f"{key} is not among the targets {_listed(self._targets)}")
            if key in self._taken and not self._allow_append:
                raise TypeError(f"a value of {key} was already pushed, and each key is accepted only once")
            self._taken.add(key)

    def _give_back(self, key: Key) -> None:
        with self._changed:
            self._taken.discard(key)

    def _merge_in(self, key: Key, value: Value) -> bool:
        """Merge the value, and return True if its key counts as arrived."""
        try:
            key_to_merge, value_to_merge = self._filter(key, value)
        except FilteredOut as e:
            if not e.still_count and e.__cause__ is not None:
                raise e.__cause__ from None
            return e.still_count
        with self._merging:
            self._merger.push(key_to_merge, value_to_merge)
        return True


class TaskResultFilter:
    """A data filter that replaces finished tasks by their results.

    `on_error` selects how a failed task is handled. RAISE_FIRST raises its error. IGNORE leaves it out, with
    a warning, and counts it as arrived. KEEP puts the error in place of the result. RETRY raises a
    `RuntimeError`, because only the call itself can retry.
    """

    def __init__(self, on_error: ErrorHandlingStrategy = ErrorHandlingStrategy.RAISE_FIRST) -> None:
        self.on_error = ErrorHandlingStrategy(on_error)

    def __call__(self, source: RoleInstanceID, task: TaskInvocation) -> tuple[Any, Any]:
        if not isinstance(task, TaskInvocation):
            raise TypeError(
                f"the result of {source} is of type {type(task).__name__}, not a task: this is for "
                "call_task_group; call_group gives values, which any other merger takes"
            )
        error = task.exception()
        if error is None:
            return self.transform_source(source), task.result()
        if self.on_error is ErrorHandlingStrategy.KEEP:
            return self.transform_source(source), error
        if self.on_error is ErrorHandlingStrategy.RAISE_FIRST:
            raise error
        if self.on_error is ErrorHandlingStrategy.RETRY:
            raise RuntimeError(
                f"the task of {source} failed, and results cannot be retried: give RETRY to the call instead"
            ) from error
        logger.warning("dropped the result of %s, whose task failed: %s", source, error)
        raise FilteredOut(still_count=True) from error

    def transform_source(self, source: RoleInstanceID) -> Any:
        """Return the key to merge a result under. Override this to use another key than the source."""
        return source


class TaskResultCollector[MergedValue](
    AsynchronousKeyValueMerger[RoleInstanceID, TaskInvocation, MergedValue]
):
    """A merger for the results of tasks. Pass its `push` as `on_result` to `Role.call_task_group`.

    It may receive results before that call returns. If a task fails, `result` raises a `MergingFailedError`,
    whose cause is the task's error. To merge the other results instead, pass IGNORE as `on_error`. With KEEP,
    the error takes the place of the result.
    """

    def __init__(
        self,
        targets: Iterable[RoleInstanceID] | None,
        *,
        merger: KeyValueMerger[Any, Any, MergedValue] | ValueMerger[Any, MergedValue],
        on_error: ErrorHandlingStrategy = ErrorHandlingStrategy.RAISE_FIRST,
    ) -> None:
        if isinstance(targets, str):
            raise TypeError(
                f"targets are role instances, not the name {targets!r}; "
                f"use self.ctx.relationships.get_relationship_view({targets!r})"
            )
        super().__init__(targets, merger=merger, data_filter=TaskResultFilter(on_error))

    def push(self, key: RoleInstanceID, value: TaskInvocation) -> None:
        """Merge the result of a finished task. Any error that this raises also makes `result` fail."""
        try:
            super().push(key, value)
        except Exception as error:
            mark_as_passed_on(error)
            raise

    def result(self, timeout: float | None = None, ready_required: bool = True) -> MergedValue:
        """Wait for the tasks of all targets, at most for `timeout` seconds, and merge their results.

        With `ready_required=False`, a timeout is not an error: the results that have arrived are merged.

        Raises:
            MergerTimeoutError: some targets are still missing; the error names them.
            MergingFailedError: a task has failed, or its result could not be merged; the cause is that error.
        """
        if (error := self._error) is not None:  # also without targets
            raise _merging_failed(error) from error
        return super().result(timeout, ready_required)
