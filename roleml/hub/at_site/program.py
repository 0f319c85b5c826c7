"""The program `roleml join`, which stands by for runs. The hub's program builds on it."""

from __future__ import annotations

import logging
import math
import threading
import time
from collections.abc import Callable
from contextlib import nullcontext, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

from roleml.core.actor.actor import BaseActor, mailbox_of
from roleml.core.builders.errors import ConfigError
from roleml.core.context import ActorProfile, Context
from roleml.core.logs import configure_logging
from roleml.hosting.foreground import FAILED, run_gracefully, start
from roleml.hosting.launch import chosen_broker
from roleml.hosting.ready_file import prepare_ready_file, present_while
from roleml.hub.at_site.courier import Courier
from roleml.hub.at_site.device import Device
from roleml.hub.at_site.trial import WaitingRuns
from roleml.hub.common.login import login
from roleml.hub.common.messages import HUB, HUB_ROLE
from roleml.hub.common.signatures import require_cryptography
from roleml.hub.common.site_use import SANDBOX_LIMIT
from roleml.hub.common.submission import RESERVED
from roleml.hub.execution.job import NO_LOGIN
from roleml.hub.execution.sandbox.advice import advice_on_bytecode
from roleml.hub.execution.sandbox.readiness import CANNOT_START
from roleml.hub.execution.supervisor import Supervisor
from roleml.hub.site_rules.enforcement import describe_rules
from roleml.hub.site_rules.keyring import Keyring
from roleml.hub.site_rules.name_lists import without_names
from roleml.hub.site_rules.settings import DeviceSettings, Settings, read_settings
from roleml.hub.site_rules.site_record import SiteRecord
from roleml.messaging.exceptions import MsgConnectionError
from roleml.messaging.rabbitmq.errors import may_pass, queues_refused
from roleml.messaging.rabbitmq.url import BrokerURL
from roleml.messaging.transport import Presence
from roleml.shared.interruptions import StopSignals
from roleml.shared.paths import exists
from roleml.shared.posix import has_posix, require_posix
from roleml.shared.private_files import create_private_folder, warn_if_exposed_on_windows
from roleml.shared.process_tree import require_process_table
from roleml.shared.system_errors import require_writable
from roleml.shared.usage import CommandError
from roleml.shared.yaml_files import load_yaml

logger = logging.getLogger("roleml.hub")

#: The pause between two calls of `Supervisor.tend`. Without work, it grows to the second time, which spares
#: a battery. New orders end it immediately. On Windows, Ctrl-C has to wait for its end.
TEND_S = 0.25
IDLE_TEND_S = 5.0 if has_posix() else 1.0
#: The pauses between attempts to reach a broker that is not up yet.
FIRST_PAUSE_S = 0.25
LONGEST_PAUSE_S = 5.0
#: An editor may remove or empty a file for this long while it saves.
SAVING_S = 1.0
_EMPTY = "it has no keys; to use all defaults, write {}"


class ReloadingSettings[S: Settings]:
    """Settings that follow their file. While it is invalid, the earlier ones stay, with a `fault`.

    The owner may have meant to withdraw a permission, so a machine with a fault does not work.
    """

    def __init__(self, cls: type[S], file: Path | None, given: dict[str, Any]) -> None:
        self._file = file
        self._read: Callable[[], S] = lambda: require_supported(read_settings(cls, file, **given))
        self._changed = file.stat().st_mtime_ns if file and exists(file) else 0
        self._settings = self._read()
        self._lock = threading.Lock()
        #: the error in the file, and the time at which it was first seen to be missing or without text
        self._error = ""
        self._gone_s = math.inf
        #: the file's time of change, while the settings are those of the file
        self._valid_since: int | None = None

    def __call__(self) -> S:
        if self._file is None:
            return self._settings
        with suppress(OSError):  # without the lock, at which the check-ins of a large hub would queue up
            if self._file.stat().st_mtime_ns == self._valid_since:
                return self._settings
        with self._lock:
            before = self._error, self._changed
            try:
                self._reload_if_changed(self._file)
            except (OSError, CommandError, ConfigError) as error:
                self._error = str(error)
            fault = self._error
            self._valid_since = None if fault or self._gone_s < math.inf else self._changed
            is_news = (self._error, self._changed) != before
        if is_news and fault:
            logger.warning("pausing until %s is valid: %s", self._file, fault)
        elif is_news:
            logger.info("read %s again", self._file)
        return self._settings

    def fault(self) -> str:
        """Return the reason for a pause, or an empty text. Others read it, so it quotes nothing."""
        self()
        return "its file of settings is invalid" if self._error else ""

    def _reload_if_changed(self, file: Path) -> None:
        stat = file.stat() if exists(file) else None
        if stat and stat.st_mtime_ns == self._changed and not self._error:
            self._gone_s = math.inf
        elif stat and stat.st_size:
            self._changed = stat.st_mtime_ns
            self._gone_s = math.inf
            settings = self._read()
            if load_yaml(file, edit=without_names) is None:
                raise CommandError(_EMPTY)
            self._settings = settings
            self._error = ""
        else:
            self._gone_s = min(self._gone_s, time.monotonic())
            if time.monotonic() - self._gone_s >= SAVING_S:
                raise CommandError(_EMPTY if stat else "it does not exist")


def require_supported[S: Settings](settings: S) -> S:
    """Return the settings. Raises CommandError for a key that Windows cannot honour."""
    if settings.sandbox is not None:
        require_posix("the rule 'sandbox'", systems="Linux")
    for key in ("script", "launcher"):
        if getattr(settings, key, None):
            require_posix(f"a site with the key {key!r}")
    return settings


def run_device(file: Path | None, ready_file: Path | None = None, **given: Any) -> int:
    """Stand by until a signal, and return the exit code. ``given`` has keys of `DeviceSettings`."""
    current = ReloadingSettings(DeviceSettings, file, given)
    name, url = machine_login(current(), given.get("broker"), current().name)
    if name in RESERVED:
        raise CommandError(f"a site cannot be named {name}; choose another name with --name")
    return stand_by(
        name,
        url,
        lambda: replace(current(), name=name),
        ready_file,
        lambda *_: None,
        current.fault,
        file=file,
    )


def machine_login(settings: Settings, broker: str | None, name: str | None) -> tuple[str, str]:
    """Return a machine's name and broker URL. The argument `broker` replaces that of the settings.

    ROLEML_BROKER does not replace a broker that comes with its password.
    """
    url = chosen_broker(broker or (settings.password and settings.broker), settings.broker or "")
    return login(url, name, password=settings.password, authority=settings.authority, proxy=settings.proxy)


def _wait_for_broker(connect: Callable[[], BaseActor], timeout_s: float | None = None) -> BaseActor:
    """Repeat `connect` until the broker is there. Raises MsgConnectionError if it refuses, or is too late."""
    said = ""
    pause_s = FIRST_PAUSE_S
    end_s = math.inf
    if timeout_s is not None:
        end_s = time.monotonic() + timeout_s
    while True:
        try:
            return connect()
        except MsgConnectionError as error:
            if queues_refused(error) or not may_pass(error) or time.monotonic() >= end_s:
                raise
            if str(error) != said:
                said = str(error)
                logger.warning("waiting for the broker: %s", said)
        pause_s = min(2 * pause_s, LONGEST_PAUSE_S)
        time.sleep(pause_s)


def next_tend_pause_s(parts: Supervisor, last_pause_s: float) -> float:
    """Return the time until the supervisor must look at the machine again, unless it gets new orders."""
    if parts.activities() or parts.paused() or not parts.login.is_connected:
        return TEND_S
    return min(1.25 * last_pause_s, IDLE_TEND_S)


def stand_by(
    name: str,
    url: str,
    settings: Callable[[], DeviceSettings],
    ready_file: Path | None,
    add_roles: Callable[[BaseActor, Path], object],
    fault: Callable[[], str],
    *,
    file: Path | None = None,
) -> int:
    """Connect as the machine `name`, and supervise its runs until a signal. Return the exit code.

    `add_roles` gets the actor and the machine's folder before the start. `fault` returns a text while the
    `file` of settings is invalid, and the machine then pauses.
    """
    folder = Path(settings().folder or f"roleml-{name}").absolute()
    require_process_table()
    create_private_folder(folder)
    if settings().trusts:
        require_cryptography()
    if ready_file is not None:
        prepare_ready_file(ready_file)
    log_format = settings().log_format
    configure_logging(name, log_format=log_format)
    warn_if_exposed_on_windows(folder)
    record = None if name == HUB else SiteRecord(folder)
    settings_file = str(file.absolute()) if file else ""
    login_files = list(filter(None, [settings_file, *BrokerURL.parse(url, name).login_files]))
    parts = Supervisor(name, url, folder, settings, fault, record=record, login_files=login_files)
    failed = threading.Event()
    login_ended = threading.Event()
    parts.require_known_formats()
    keys = Keyring()
    keys.open(settings())
    if name != HUB:
        for line in describe_rules(settings()):
            logger.info("%s", line)
    if settings().sandbox is not None:
        logger.info("its runs get a sandbox. %s", SANDBOX_LIMIT)
        if advice := advice_on_bytecode():
            logger.warning("%s", advice)
    if parts.paused() in ("", CANNOT_START):  # the owner's commands show why the sandbox cannot start
        require_writable(folder)
        if record is not None:
            for warning in record.lost_files():
                logger.warning("%s", warning)
            record.create()  # the owner's commands find the site by it

    def connect() -> BaseActor:
        """Make an actor without a native role, so that nobody can deploy to it, or read its log."""
        context = Context.build(ActorProfile(name), initial_relationships={"hub": [HUB_ROLE]})
        return BaseActor(context, broker=url, log_remote=False)

    def on_presence(actor: str, _: Presence) -> None:
        if actor == name:  # it has connected again
            parts.login.hasten()

    def follow_log_format() -> None:
        nonlocal log_format
        if settings().log_format != log_format:
            log_format = settings().log_format
            configure_logging(name, log_format=log_format)

    def serve(actor: BaseActor, signals: StopSignals) -> None:
        parts.reclaim_folders()
        if record is not None:
            record.show_lockout("")
        add_roles(actor, folder)
        waiting = WaitingRuns(folder, settings_file, login_files) if record else None
        device = Device(settings, parts, keys=keys, record=record, waiting=waiting)
        actor.add_role("device", device)
        mailbox_of(actor).on_presence(on_presence)
        actor.when_returned(lambda *_: failed.set())
        start(actor, signals)
        courier = Courier(parts, partial(device.call, HUB_ROLE))
        threading.Thread(target=courier.run, name="roleml-courier", daemon=True).start()
        pause_s = TEND_S
        try:
            with present_while(actor.is_connected, ready_file):
                while not failed.is_set():
                    # Only a deleted user ends it, since a restored broker may lack its users for days.
                    if math.isinf(mailbox_of(actor).transport.login_refused_s):
                        login_ended.set()
                        break
                    follow_log_format()
                    parts.login.is_connected = actor.is_connected()
                    parts.tend()
                    pause_s = next_tend_pause_s(parts, pause_s)
                    parts.wait_for_work(pause_s)
        finally:
            courier.stop()
            parts.close()

    with nullcontext() if record is None else record.standing_by():
        code = run_gracefully(lambda: _wait_for_broker(connect, settings().wait_for_broker_s), serve)
    if login_ended.is_set():
        _explain_ended_login(name, record)
        return NO_LOGIN
    return code or FAILED


def _explain_ended_login(name: str, record: SiteRecord | None) -> None:
    """Say why a machine stops, in its log and to the commands of its owner."""
    if record is None:
        logger.error(
            "the hub has stopped, since the broker has ended its login; after --rotate, start it again"
        )
        return
    text = (
        f"{name} has stopped, since the broker has ended its login: the hub's operator has removed this "
        "site, or changed its password. If you get a new invitation, copy its 'password' into yours, and "
        "start 'roleml join' again"
    )
    logger.error("%s", text)
    record.show_lockout(text)
