"""The two copies of the hub's queue."""

from __future__ import annotations

import gc
import weakref
from pathlib import Path

import pytest

from roleml.hub.at_hub.store import Folder, State, Store
from roleml.hub.at_hub.ticket import Ticket
from roleml.library.conductor.fleet import FleetOptions
from roleml.messaging.rabbitmq.admin.shelf import Shelf
from roleml.messaging.rabbitmq.topology import is_task_key
from roleml.messaging.rabbitmq.url import BrokerURL
from roleml.shared.usage import CommandError


def state_of(*states: str) -> State:
    return State(
        [Ticket(n, "me", "", f"d{n}", FleetOptions(), [], "t", each) for n, each in enumerate(states)]
    )


def test_the_newer_copy_counts_and_an_outdated_one_catches_up(tmp_path: Path) -> None:
    old, new = Folder(tmp_path / "old"), Folder(tmp_path / "new")
    Store([old]).save(state_of("queued"), {"d0": b"first"})
    store = Store([new])
    store.save(state_of("queued"), {"d0": b"first"})
    store.save(state_of("stopped", "queued"), {"d1": b"second"})
    assert new.get("d0") is None
    store = Store([old, new])
    assert store.save(*store.load())
    assert Store([old]).load() == (state_of("stopped", "queued"), {"d1": b"second"})


def test_one_copy_is_enough_and_none_is_not(tmp_path: Path) -> None:
    (tmp_path / "blocked").touch()
    blocked, good = Folder(tmp_path / "blocked"), Folder(tmp_path / "good")
    assert not Store([blocked]).save(state_of("failed"), {})
    assert Store([blocked, good]).save(state_of("failed"), {})
    (tmp_path / "blocked").unlink()
    blocked.put("queue", b"damaged")
    assert Store([blocked, good]).load()[0] == state_of("failed")
    with pytest.raises(CommandError, match="restore its folder"):
        Store([blocked]).load()


def test_the_broker_keeps_the_last_value_of_a_key(double_url: str) -> None:
    shelf = Shelf(BrokerURL.parse(double_url), "hub")
    for key, value in (("a", b"1"), ("b", b"2"), ("a", b"3")):
        shelf.put(key, value)
    assert [shelf.get(key) for key in "aabc"] == [b"3", b"3", b"2", None]
    shelf.delete("a")
    assert shelf.get("a") is None


def test_the_weights_of_an_ended_run_are_freed(double_url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("roleml.hub.at_hub.store.MOST_BYTES", 10)
    store = Store([Shelf(BrokerURL.parse(double_url), "hub")])
    packed = memoryview(bytes(100))
    reference = weakref.ref(packed)
    gc.disable()
    try:
        store.save(state_of("queued"), {"d0": packed})
        store.save(state_of("running"), {"d0": packed})
        del packed
        store.save(state_of("stopped"), {})
        assert reference() is None
    finally:
        gc.enable()


def test_chunks_for_the_actor_of_a_run_are_known_as_those_of_a_task() -> None:
    assert is_task_key("to.north.@1f2e3d4c.trainer.task.train")
    assert not is_task_key("to.north.@1f2e3d4c.task.service.train")
    assert not is_task_key("to.north.@1f2e3d4c.@inbox")
