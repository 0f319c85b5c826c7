"""The program `roleml hub`: a site that also has the hub's role."""

from __future__ import annotations

import logging
import threading
from pathlib import Path
from typing import Any

from roleml.core.actor.actor import BaseActor
from roleml.hub.at_hub.chunked import Chunked
from roleml.hub.at_hub.role import Hub
from roleml.hub.at_hub.store import Folder, Store
from roleml.hub.at_site.program import ReloadingSettings, machine_login, stand_by
from roleml.hub.common.messages import HUB, HUB_ROLE
from roleml.hub.site_rules.settings import HubSettings
from roleml.messaging.rabbitmq.admin.shelf import Shelf
from roleml.messaging.rabbitmq.admin.tls import certificate_ends
from roleml.messaging.rabbitmq.url import BrokerURL
from roleml.monitoring.problems import certificate_warnings

logger = logging.getLogger("roleml.hub")

CERTIFICATE_CHECK_S = 86400.0


def run_hub(file: Path | None, ready_file: Path | None = None, **given: Any) -> int:
    """Keep the queue until a signal, and return the exit code. ``given`` has keys of `HubSettings`."""
    current = ReloadingSettings(HubSettings, file, given)
    _, url = machine_login(current(), given.get("broker"), HUB)
    stopped = threading.Event()

    def add_hub(actor: BaseActor, folder: Path) -> None:
        broker = BrokerURL.parse(url, HUB)
        if broker.identity_of(HUB) is None:
            logger.warning(
                "names are not verified, so each user can act as any other: see roleml broker provision"
            )
        store = Store([Folder(folder / "queue"), Chunked(Shelf(broker, HUB))])
        hub = Hub(current, store, folder / "runs", is_connected=actor.is_connected)
        hub.restore()
        actor.add_role(HUB_ROLE.instance_name, hub)
        if broker.scheme == "amqps":
            threading.Thread(
                target=_watch_certificates, args=(broker, stopped), name="roleml-certificates", daemon=True
            ).start()

    try:
        return stand_by(
            HUB, url, lambda: current().of_own_machine(), ready_file, add_hub, current.fault, file=file
        )
    finally:
        stopped.set()


def _watch_certificates(broker: BrokerURL, stopped: threading.Event) -> None:
    """Log the certificates that expire soon, now and then daily. An open connection would never notice."""
    while not stopped.is_set():
        for warning in certificate_warnings(certificate_ends(broker)):
            logger.warning("%s", warning)
        stopped.wait(CERTIFICATE_CHECK_S)
