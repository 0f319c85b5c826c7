"""One connection to RabbitMQ, and the thread that serves it.

The thread runs pika's loop and no code of the user. It connects, reconnects with growing pauses, and tells
its session each time, which then opens its channels again. Only this thread touches channels. Other threads
:meth:`Connection.post` functions to it.
"""

from __future__ import annotations

import logging
import math
import os
import random
import socket
import threading
import time
import uuid
import zlib
from collections import deque
from collections.abc import Callable
from typing import Any, Protocol

import pika
import pika.channel
import pika.exceptions

from roleml.messaging.exceptions import MsgConnectionError
from roleml.messaging.rabbitmq.errors import (
    OWN_ERROR,
    explain,
    login_refused,
    may_pass,
    own_error,
    user_deleted,
)
from roleml.messaging.rabbitmq.loop import Loop
from roleml.messaging.rabbitmq.properties import Properties
from roleml.messaging.rabbitmq.proxy import through_proxy
from roleml.messaging.rabbitmq.url import BrokerURL
from roleml.shared.deadline import Deadline, StopDeadline
from roleml.shared.forks import reset_in_forks

__all__ = ["STEP_TIMEOUT_S", "Connection", "Loop", "Session", "Timer", "first_host", "in_connection_thread"]

logger = logging.getLogger("roleml.messaging.rabbitmq")
if logging.getLogger("pika").level == logging.NOTSET:
    # pika logs each error several times, with tracebacks. We get the same errors, and log an explanation
    # once.
    logging.getLogger("pika").setLevel(logging.CRITICAL)

pika.spec.props[Properties.INDEX] = Properties  # the class for the properties of received messages

FIRST_PAUSE_S, LONGEST_PAUSE_S = 0.05, 10.0
#: Timeout for an operation. A broker in the minority of a cluster accepts connections, but never answers.
STEP_TIMEOUT_S = 15.0
#: After the deadline of a stop, an actor still leaves in order if the broker answers each step in this time.
OVERTIME_S = 1.0


def first_host(actor: str) -> int:
    """Return the host of the URL that an actor tries first, modulo their number. It is always the same."""
    return zlib.crc32(actor.encode())


class _Thread(threading.Thread):
    """The thread of a connection."""


def in_connection_thread() -> bool:
    """Return true in the thread of any connection, which must not wait."""
    return isinstance(threading.current_thread(), _Thread)


class Session(Protocol):
    """The user of a connection. Its methods are called in the connection's thread."""

    def connected(self) -> None: ...
    def disconnected(self) -> None: ...


class Timer:
    """A delayed action, which also runs after a reconnection."""

    __slots__ = ("action", "due_s")

    def __init__(self, action: Callable[[], Any], due_s: float) -> None:
        self.action = action
        self.due_s = due_s


class Connection:
    """A connection that reconnects automatically."""

    def __init__(self, url: BrokerURL, purpose: str, actor: str, skip: int = 0) -> None:
        """``actor`` and ``purpose`` are shown in the management pages. ``skip`` hosts are tried last."""
        self._url = url
        self.on_cluster = url.on_cluster
        self.label = url.options.get("label", "")
        self._purpose = purpose
        self._actor = actor
        self._session: Session
        self._posted: deque[tuple[Callable[..., Any], tuple[Any, ...]]] = deque()
        self._lock = threading.Lock()
        self._woken = False
        self._connection: pika.SelectConnection | None = None
        #: the last connection that was begun, which may not be open yet
        self._latest: pika.SelectConnection
        # A queue is on the node that declared it, so actors begin with different nodes.
        self._host = first_host(actor) + skip
        self._attempt = 0
        #: replaced after each reconnection
        self.id = ""
        self._stopping = False
        self._stop_asked = threading.Event()
        self._first = threading.Event()
        #: host -> the error of the first attempt, if all hosts failed
        self._first_errors: dict[int, BaseException] = {}
        self._ioloop: Any = None
        self._timers: set[Timer] = set()
        self.blocked: str | None = None
        #: see `Transport.login_refused_s`
        self.login_refused_s = 0.0
        #: the time of the last failed attempt since the last connection, or None
        self._failed_s: float | None = None
        #: true if the broker has ended the last connection for that reason
        self._was_user_deleted = False
        #: the last answer that missed the deadline of a stop
        self._overdue: threading.Event | None = None
        self._ended = threading.Event()
        self._thread = _Thread(target=self._run, name=f"roleml-{purpose}", daemon=True)
        reset_in_forks(self, Connection._give_up)

    # thread-safe methods

    def start(self, session: Session) -> None:
        """Connect, and tell the session.

        Raises:
            MsgConnectionError: no host can be reached.
            ValueError: the URL names files that cannot be used.
        """
        self.begin_connecting(session)
        self.wait_until_connected()

    def begin_connecting(self, session: Session) -> None:
        """Do the first half of :meth:`start`, which does not wait. Raises its ``ValueError``."""
        self._url.parameters(0, {})  # raises ValueError here instead of in the thread
        self._session = session
        self._thread.start()

    def wait_until_connected(self) -> None:
        """Do the second half of :meth:`start`. Raises its ``MsgConnectionError``."""
        self._first.wait()
        if len(self._first_errors) == len(self._url.hosts):
            errors = [error for _, error in sorted(self._first_errors.items())]
            raise MsgConnectionError(explain(self._url, *errors)) from errors[-1]

    def post(self, action: Callable[..., Any], *arguments: Any) -> None:
        """Call ``action`` in the connection's thread, after everything that was posted before."""
        self._posted.append((action, arguments))
        if self._woken:  # the thread resets this before it takes the posted actions
            return
        with self._lock:  # also held while the loop is replaced, so that a closed loop is never woken up
            if self._ioloop is not None:
                self._woken = True
                self._ioloop.add_callback_threadsafe(self._drain)

    @property
    def is_open(self) -> bool:
        connection = self._connection
        return connection is not None and connection.is_open

    @property
    def in_thread(self) -> bool:
        return threading.current_thread() is self._thread

    @property
    def received_bytes(self) -> int:
        """The bytes that have arrived since the last reconnection."""
        connection = self._connection
        return 0 if connection is None else connection.bytes_received

    def wait(
        self, answered: threading.Event, stop: StopDeadline, gives_up: Callable[[], object] | None = None
    ) -> bool:
        """Wait for an answer, until ``stop``, or ``gives_up()``: by default, the timeout of a step.

        A broker that is known not to answer gets no overtime, which would add up for the actors of a process.
        """
        overdue = self._overdue is not None and not self._overdue.is_set()
        answers = self.is_open and not self.blocked and not overdue
        step = Deadline(STEP_TIMEOUT_S)
        if stop.wait(answered, gives_up or (lambda: step.exhausted), OVERTIME_S if answers else 0.0):
            return True
        if stop.missed and not overdue:
            self._overdue = answered
        return False

    def begin_closing(self) -> None:
        """Begin the work of :meth:`stop`, which must follow, without waiting."""
        self._stop_asked.set()
        self.post(self._close)

    def stop(self, stop: StopDeadline) -> None:
        """Run all posted actions, and close the connection. Hang up if the broker does not answer in time."""
        self.begin_closing()
        if self.in_thread or not self._thread.is_alive():
            return
        if self.blocked or not self.wait(self._ended, stop):
            self.post(self._hang_up)
        self._thread.join(OVERTIME_S)

    # the connection's thread

    def open_channel(self, opened: Callable[[pika.channel.Channel], Any]) -> pika.channel.Channel:
        """Open a channel, and call back. Raises ``ConnectionWrongStateError`` without a connection."""
        if self._connection is None:
            raise pika.exceptions.ConnectionWrongStateError("not connected")
        return self._connection.channel(on_open_callback=opened)

    def after(self, delay_s: float, action: Callable[[], Any]) -> Timer:
        """Call ``action`` later, even if the connection is lost before."""
        timer = Timer(action, time.monotonic() + delay_s)
        self._timers.add(timer)
        self._schedule(timer)
        return timer

    def forget(self, timer: Timer) -> None:
        """Cancel a timer of :meth:`after`."""
        self._timers.discard(timer)

    def _schedule(self, timer: Timer) -> None:
        delay_s = max(0.0, timer.due_s - time.monotonic())
        self._ioloop.call_later(delay_s, lambda: self._fire(timer))

    def _fire(self, timer: Timer) -> None:
        if timer in self._timers:
            self._timers.discard(timer)
            timer.action()

    def later(self, delay_s: float, action: Callable[[], Any]) -> Any:
        """Call ``action`` later, unless the connection is lost before."""
        return self._ioloop.call_later(delay_s, action)

    def cancel(self, timer: Any) -> None:
        """Cancel a timer of :meth:`later`."""
        self._ioloop.remove_timeout(timer)

    def leave_host(self) -> None:
        """Connect to the next host, since this one does not answer."""
        if self._connection is not None:
            logger.warning("%s does not answer (%s); trying another host", self._url, self._purpose)
            self._ioloop.hang_up()

    def _drain(self) -> None:
        self._woken = False
        posted, loop = self._posted, self._ioloop
        loop.collect_writes()
        while posted:
            action, arguments = posted.popleft()
            try:
                action(*arguments)
            except (
                pika.exceptions.AMQPError
            ) as e:  # a channel was closed in the meantime, which is handled elsewhere
                logger.debug("%s: %s", self._purpose, e)
            except Exception:
                logger.exception("%s connection: a posted action failed", self._purpose)
        loop.write_collected()

    def _run(self) -> None:
        while not self._stopping:
            try:
                connection = self._latest = self._connect()
            except (OSError, ValueError) as e:  # no free file descriptors, or an unusable file in the URL
                self._failed(e)
                if self._stop_asked.is_set():
                    self._stopping = True
                self._pause()
                continue
            with self._lock:
                old, self._ioloop, self._woken = self._ioloop, connection.ioloop, True
            if old is not None:
                old.close()
            for timer in list(self._timers):
                self._schedule(timer)
            connection.ioloop.add_callback_threadsafe(self._drain)
            try:
                connection.ioloop.start()
            except Exception as e:  # noqa: BLE001  # both branches report it
                if self._connection is None:  # for example, no free file descriptors
                    self._failed(e)
                else:
                    self._report_own(e)
                    connection.ioloop.hang_up()  # otherwise, the broker would keep the queues for it
            if not self._stopping:
                self._pause()
        with self._lock:
            loop, self._ioloop = self._ioloop, None
        if loop is not None:
            loop.close()
        self._ended.set()

    def _connect(self) -> pika.SelectConnection:
        host, pid = socket.gethostname(), os.getpid()
        properties = {
            "connection_name": f"{self._actor} {self._purpose} (pid {pid} on {host})",
            "actor": self._actor,
            "purpose": self._purpose,
            "host": host,
            "pid": str(pid),
        }
        if self.label:
            name = f"{self._actor} {self._purpose} for {self.label} (pid {pid} on {host})"
            properties |= {"connection_name": name, "label": self.label}
        parameters = self._url.parameters(self._host, properties)
        loop = Loop()
        try:
            return pika.SelectConnection(
                parameters,
                on_open_callback=self._opened,
                on_open_error_callback=self._not_opened,
                on_close_callback=self._closed,
                custom_ioloop=through_proxy(loop, self._url.proxy),
            )
        except OSError:
            loop.close()
            raise

    def _opened(self, connection: Any) -> None:
        if self.id:
            logger.info("connected to %s again (%s)", self._url, self._purpose)
        self._attempt = 0
        self.login_refused_s = 0.0
        self._failed_s = None
        self.id = uuid.uuid4().hex[:8]
        self._connection = connection
        connection.add_on_connection_blocked_callback(self._blocked)
        connection.add_on_connection_unblocked_callback(self._unblocked)
        self._session.connected()
        self._first.set()

    def _not_opened(self, connection: Any, error: BaseException) -> None:
        if not self._stopping:
            self._failed(error)
        connection.ioloop.stop()

    def _failed(self, error: BaseException) -> None:
        if self._first.is_set():
            logger.warning("%s", explain(self._url, error, has_worked=True))
            self._count_refused_time(error)
        else:
            self._first_errors[self._host % len(self._url.hosts)] = error
            if len(self._first_errors) == len(self._url.hosts):
                self._stopping = True
                self._first.set()
        self._attempt += 1
        self._host += 1

    def _count_refused_time(self, error: BaseException) -> None:
        """Add the time since the last attempt if the broker has refused this one. Outages do not count."""
        before_s, self._failed_s = self._failed_s, time.monotonic()
        if not login_refused(error) or may_pass(error):
            return
        if self._was_user_deleted:
            self.login_refused_s = math.inf
        elif before_s is not None:
            self.login_refused_s += self._failed_s - before_s

    def _closed(self, connection: Any, reason: BaseException) -> None:
        self._connection = None
        self.blocked = None
        self._was_user_deleted = user_deleted(reason)  # the next refusal confirms it
        self._session.disconnected()
        if not self._stopping:
            self._attempt += 1
            self._host += 1
            if (error := own_error(reason)) is not None:
                self._report_own(error)
            else:
                text = "lost the connection to %s (%s): %s; reconnecting"
                logger.warning(text, self._url, self._purpose, reason)
        connection.ioloop.stop()

    def _report_own(self, error: BaseException) -> None:
        text = "%s has ended the connection to %s (%s); reconnecting"
        logger.error(text, OWN_ERROR, self._url, self._purpose, exc_info=error)

    def _blocked(self, _: Any, method: Any) -> None:
        self.blocked = str(method.method.reason)
        logger.warning("%s does not accept messages: %s; senders wait", self._url, self.blocked)

    def _unblocked(self, *_: Any) -> None:
        self.blocked = None
        logger.warning("%s accepts messages again", self._url)

    def _pause(self) -> None:
        longest = min(LONGEST_PAUSE_S, FIRST_PAUSE_S * 2 ** min(self._attempt, 10))
        share = random.SystemRandom().uniform(0.5, 1.0)  # the global generator belongs to the user's seed
        self._stop_asked.wait(longest * share)

    def _give_up(self) -> None:
        """Never reconnect in a forked child. Under gevent, this thread lives on there."""
        self._stopping = True

    def _hang_up(self) -> None:
        self._ioloop.hang_up()

    def _close(self) -> None:
        self._stopping = True
        if self._latest.is_closed:
            self._ioloop.stop()
        elif not self._latest.is_closing:
            self._latest.close()  # also ends an attempt to connect, and closes its socket
