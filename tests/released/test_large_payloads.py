"""Large payloads between actors of the last release and of this one, each with its own broker user."""

from __future__ import annotations

import pytest

from tests.broker.provisioned import provisioned
from tests.broker.test_replicated import twice
from tests.programs import Program, run_program
from tests.released.releases import LAST_RELEASE

MODULE = """
import queue, random, sys
import roleml.essentials as rml

class Store(rml.Role):
    updated = rml.Event()

    @rml.Task(expand=True)
    def train(self, _, model):
        return model

    @rml.Service(expand=True)
    def put(self, _, model):
        self.updated.emit(payloads={"model": model})
        return model

_, name, url = sys.argv
builder = rml.ActorBuilder()
builder.load_config({"name": name, "broker": url, "roles": {"store": Store}, "log_file_path": ""})
with builder.build() as actor:
    actor.start()
    print("started from", rml.__file__, flush=True)
    if name == "callee":
        sys.stdin.read()
    else:
        me, callee, events = actor.roles["store"], rml.RoleInstanceID("callee", "store"), queue.Queue()
        me.subscribe(callee, "updated", lambda _, args, payloads: events.put(payloads["model"]))
        for nbytes in (500_000, 2_000_000, 18_000_000):
            model = random.randbytes(nbytes)
            task = me.call_task(callee, "train", payloads={"model": model})
            assert me.call(callee, "put", payloads={"model": model}) == model
            assert task.result(60) == events.get(timeout=60) == model
"""


@pytest.mark.parametrize("address", [str, twice], ids=["one node", "cluster"])
@pytest.mark.parametrize(("caller", "callee"), [(None, LAST_RELEASE), (LAST_RELEASE, None)])
def test_each_kind_of_channel_carries_them(
    tmp_path, broker_node, broker_vhost, package_of, caller, callee, address
):
    (tmp_path / "mine.py").write_text(MODULE)
    with provisioned(broker_node, broker_vhost, ["caller", "callee"]) as place:
        caller_url, callee_url = address(place.url("caller")), address(place.url("callee"))
        with Program(tmp_path, "mine", "callee", callee_url, PYTHONPATH=package_of(callee)) as other:
            other.line_with(f"started from {package_of(callee)}")
            code, text = run_program(tmp_path, "mine", "caller", caller_url, PYTHONPATH=package_of(caller))
            other.close_input()
            assert (code, other.end()) == (0, 0), text + other.text
    assert f"started from {package_of(caller)}" in text
    assert "ERROR" not in text + other.text
