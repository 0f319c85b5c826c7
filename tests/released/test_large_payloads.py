"""Large payloads between an actor of the last release and one of this version, whose line breaks."""

from __future__ import annotations

import json
from urllib.parse import urlsplit

from tests.actors import DEADLINE_S, Actors, at, wait_until
from tests.broker.test_interrupted_transfers import MB, MODEL, Store
from tests.faults.proxy import Proxy
from tests.programs import Program
from tests.released.releases import LAST_RELEASE

MODULE = """
import roleml.essentials as rml

class Mirror(rml.Role):
    @rml.Service(expand=True)
    def follow(self, caller, model):
        self.subscribe(caller, "updated", lambda _, args, payloads: self.call(caller, "put", args, payloads))
        return model

    @rml.Task(expand=True)
    def train(self, caller, model):
        return self.call_task(caller, "train", payloads={"model": model}).result()
"""


def test_large_payloads_pass_in_both_directions(tmp_path, broker_url, package_of):
    (tmp_path / "mine.py").write_text(MODULE)
    config = {"name": "old", "roles": {"mirror": {"class": "mine.Mirror"}}, "broker": broker_url}
    (tmp_path / "old.yaml").write_text(json.dumps({**config, "log_file_path": ""}))
    port, store, actors, payloads = urlsplit(broker_url).port, Store(), Actors(), {"model": MODEL}
    program = Program(tmp_path, "roleml", "run", "old.yaml", PYTHONPATH=package_of(LAST_RELEASE))
    with program as old, Proxy(port) as line:
        old.line_with("(mirror) is READY")
        try:
            actors.start("new", {"store": store}, broker=broker_url.replace(f":{port}/", f":{line.port}/"))
            assert store.call(at("old/mirror"), "follow", payloads=payloads) == MODEL
            store.updated.emit(payloads=payloads)
            wait_until(lambda: store.models == [MODEL])
            line.down.bytes_per_s, line.down.reset_after_bytes = 3 * MB, 1_500_000
            assert store.call_task(at("old/mirror"), "train", payloads=payloads).result(DEADLINE_S) == MODEL
        finally:
            line.down.reset_after_bytes = None
            actors.stop()
