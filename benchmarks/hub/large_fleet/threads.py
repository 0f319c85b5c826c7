"""Sites as threads, 250 in each process. They have their real role, supervisor and broker login."""

from __future__ import annotations

import contextlib
import logging
import multiprocessing
import os
import sys
import threading
from collections.abc import Sequence
from multiprocessing.connection import Connection
from pathlib import Path

from roleml.core.actor.actor import BaseActor
from roleml.core.context import ActorProfile, Context
from roleml.hub.at_site.device import Device
from roleml.hub.at_site.program import TEND_S, machine_login, next_tend_pause_s
from roleml.hub.common.messages import HUB_ROLE
from roleml.hub.execution.supervisor import Supervisor
from roleml.hub.site_rules.settings import DeviceSettings, read_settings
from roleml.hub.site_rules.site_record import SiteRecord

SITES_PER_PROCESS = 250
#: A new run wakes all sites. Hundreds of threads that wait for Python's lock would use up the processors.
_turns = threading.Semaphore(4)
_SWITCH_INTERVAL_S = 0.1


class _DeviceInTurns(Device):
    """The role of a site, of which only a few in a process check in at the same time."""

    def _check_in_if_due(self) -> float:
        with _turns:
            return super()._check_in_if_due()


class ThreadSites(contextlib.ExitStack):
    """The processes that host sites. They end with the context."""

    def __init__(self) -> None:
        super().__init__()
        self.count = 0
        self._pipe: Connection

    def switch_on(self, invitations: Sequence[Path]) -> None:
        """Connect these sites, one after the other."""
        for invitation in invitations:
            if self.count % SITES_PER_PROCESS == 0:
                self._start_process()
            self._pipe.send(invitation)
            self._pipe.recv()
            self.count += 1

    def _start_process(self) -> None:
        self._pipe, other_end = multiprocessing.Pipe()
        self.callback(self._pipe.close)
        process = multiprocessing.get_context("spawn").Process(target=_host_sites, args=(other_end,))
        process.start()
        other_end.close()
        self.callback(process.kill)


def _host_sites(pipe: Connection) -> None:
    """Start the site of each invitation that arrives, and answer once it is connected."""
    os.setsid()  # Linux divides the processors among sessions, and these stand for other machines
    sys.setswitchinterval(_SWITCH_INTERVAL_S)
    logging.basicConfig(level=logging.WARNING)
    while True:
        _start_site(pipe.recv())
        pipe.send(None)


def _start_site(invitation: Path) -> None:
    """Do the work of `roleml join`, without its signal handlers."""
    settings = read_settings(DeviceSettings, invitation)
    name, url = machine_login(settings, None, settings.name)
    settings.own_folder.mkdir()
    record = SiteRecord(settings.own_folder)
    record.create()
    supervisor = Supervisor(name, url, settings.own_folder, lambda: settings, record=record)
    context = Context.build(ActorProfile(name), initial_relationships={"hub": [HUB_ROLE]})
    actor = BaseActor(context, broker=url, log_remote=False)
    actor.add_role("device", _DeviceInTurns(lambda: settings, supervisor, record=record))
    actor.start()
    threading.Thread(target=_tend, args=(supervisor, actor), daemon=True).start()


def _tend(supervisor: Supervisor, actor: BaseActor) -> None:
    pause_s = TEND_S
    while True:
        supervisor.login.is_connected = actor.is_connected()
        supervisor.tend()
        pause_s = next_tend_pause_s(supervisor, pause_s)
        supervisor.wait_for_work(pause_s)
