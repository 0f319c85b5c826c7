"""The contract of ``LatestValue(..., changes=True)`` as tests, which pass on every broker."""

from __future__ import annotations

import threading
from dataclasses import replace
from functools import partial

import numpy as np
import pytest

import roleml.essentials as rml
from roleml.core.actor.senders.change_sender import ChangeSender
from roleml.core.actor.senders.outlet import Outlet
from roleml.messaging.codec import Codec
from tests.actors import DEADLINE_S, at, in_thread, wait_until
from tests.core.actor.senders_contract import admitted, complaints


class Adopter(rml.Role):
    """A member that records a hash of each whole message, and then overwrites its arrays."""

    def __init__(self):
        super().__init__()
        self.adopted = []
        self.is_free = threading.Event()
        self.is_free.set()

    @rml.Task(concurrency=1)
    def adopt(self, _, args, payloads):
        with rml.waiting():
            assert self.is_free.wait(DEADLINE_S)
        self.adopted.append((args["version"], digest(args, payloads)))
        for array in payloads.values():
            array[...] = 0

    @property
    def versions(self):
        return [version for version, _ in self.adopted]


class Learner(rml.Role):
    policy = rml.LatestValue("worker", "adopt", changes=True)
    critic = rml.LatestValue("worker", "adopt", changes=True)

    def __init__(self, published=None):
        super().__init__()
        #: by version: the hash of its message
        self.published = {} if published is None else published

    def publish(self, payloads, declaration=None):
        args = {"version": len(self.published)}
        self.published[args["version"]] = digest(args, payloads)
        (declaration or self.policy).publish(args, payloads)

    def deliver(self, weights, declaration=None):
        """Change some weights, publish them, and return the bytes that this has cost once all have them."""
        before = self.base.sent.nbytes
        weights.view("u2")[len(self.published) % 100 :: 100] += 1
        self.publish({"weights": weights}, declaration)
        assert (declaration or self.policy).flush(DEADLINE_S)
        return self.base.sent.nbytes - before

    def is_exact_at(self, *workers):
        """Return True if the workers have the latest value, and have got only published ones."""
        published = list(self.published.items())
        return all(
            each.adopted[-1] == published[-1] and set(each.adopted) <= set(published) for each in workers
        )


def digest(args, payloads):
    return Codec().encode([args, payloads]).digest()


def random_weights(nbytes, seed=0):
    return np.frombuffer(np.random.default_rng(seed).bytes(nbytes), np.float16).copy()


def start_adopter(actors, name, **options):
    return actors.start(name, {"worker": Adopter()}, **options).roles["worker"]


def start_learner(actors, *workers, name="lab", role=None, **options):
    members = {"worker": [f"{worker}/worker" for worker in workers]}
    roles = {"learner": role or Learner()}
    return actors.start(name, roles, relationships=members, **options).roles["learner"]


def change_at_random(value, random):
    """Change the bits of a dict's arrays, and sometimes its keys, shapes, types and ties."""
    key = f"layer{random.integers(6)}"
    match random.integers(16):
        case 0:
            value.pop(key, None)
        case 1 | 2 | 3:
            dtype = np.dtype(random.choice(["u1", "<f2", ">f2", "<f4", "<f8", "<i8", "<c8"]))
            length = random.choice([0, 1, 999, 4000, 150_000])
            value[key] = np.frombuffer(random.bytes(length * dtype.itemsize), dtype).copy()
        case 4 if value:
            value[key] = next(iter(value.values()))
        case 5 if key in value:
            value[key] = value.pop(key).copy()
        case 6 if key in value:
            value[key] = value[key].reshape(1, -1)
        case 7 if key in value:
            value[key] = value[key].view("u1")
    for array in (each.reshape(-1) for each in value.values() if each.size):
        places = random.integers(array.nbytes, size=random.choice([0, 1, 9, 9, 9, 300, array.nbytes]))
        array.view("u1")[places] ^= random.integers(256, size=len(places), dtype="u1")
        if array.dtype.kind == "f":
            array[random.integers(array.size, size=4)] = [np.nan, -np.nan, 0.0, -0.0]


class WithChanges:
    """A base that gives the option to each `LatestValue` that a test declares."""

    @pytest.fixture(autouse=True)
    def _with_changes(self, monkeypatch):
        monkeypatch.setattr(rml, "LatestValue", partial(rml.LatestValue, changes=True))


class ChangesContract:
    """The fixture `actors` creates actors on the tested broker."""

    @pytest.mark.first_rows(1)
    @pytest.mark.parametrize("seed", range(3))
    def test_each_adopted_value_is_a_published_one_through_skips_and_restarts(self, actors, seed, caplog):
        random, value = np.random.default_rng(seed), {}
        workers = {name: start_adopter(actors, name) for name in "abc"}
        learner, everyone = start_learner(actors, *workers), list(workers.values())
        for _ in range(150):
            change_at_random(value, random)
            learner.publish(value)
            name = str(random.choice(list(workers)))
            match random.integers(40):
                case 0:
                    workers[name].is_free.set()
                    getattr(workers[name].base, random.choice(["kill", "stop"]))()
                    workers[name] = start_adopter(actors, name)
                    everyone.append(workers[name])
                case 1:
                    getattr(learner.base, random.choice(["kill", "stop"]))()
                    learner = start_learner(actors, *workers, role=Learner(learner.published))
                case 2 | 3 | 4:
                    workers[name].is_free.clear()
                case _:
                    workers[name].is_free.set()
                    wait_until(lambda worker=workers[name]: len(learner.published) - 1 in worker.versions)  # noqa: B023
        for worker in everyone:
            worker.is_free.set()
        learner.publish(value)
        assert learner.policy.flush(DEADLINE_S)
        assert learner.is_exact_at(*workers.values())
        assert {each for worker in everyone for each in worker.adopted} <= set(learner.published.items())
        assert not [text for text in complaints(caplog) if "whole value" in text]

    @pytest.mark.parametrize("host", ["a", "lab"])
    def test_few_changes_cost_few_bytes_and_are_exact(self, actors, host):
        workers = [start_adopter(actors, "a"), start_adopter(actors, "b"), Adopter()]
        learner, weights = start_learner(actors, host, "b"), random_weights(20_000_000)
        learner.base.add_role("worker", workers[2])
        learner.base.start_role("worker")
        assert learner.deliver(weights) > weights.nbytes
        assert max(learner.deliver(weights) for _ in range(3)) < weights.nbytes / 100
        assert learner.is_exact_at(workers[1], workers[0 if host == "a" else 2])

    @pytest.mark.extra
    def test_a_state_dict_of_torch_with_tied_weights_costs_few_bytes(self, actors):
        import torch

        worker, learner = start_adopter(actors, "a"), start_learner(actors, "a")
        weights = torch.randn(500, 1000).bfloat16()
        state = {
            "embedding": weights,
            "head": weights.detach(),
            "turned": weights.T,
            "steps": torch.tensor(0),
        }
        costs = []
        for _ in range(2):
            before = learner.base.sent.nbytes
            weights[::100] *= 1.01
            learner.publish(state)
            assert learner.policy.flush(DEADLINE_S)
            costs.append((learner.base.sent.nbytes - before) / weights.nbytes)
        assert costs[0] < 2.1
        assert costs[1] < 0.02
        assert learner.is_exact_at(worker)

    def test_a_value_that_changes_completely_costs_hardly_more_than_its_size(self, actors):
        worker, learner = start_adopter(actors, "a"), start_learner(actors, "a")
        assert max(learner.deliver(random_weights(1_000_000, seed)) for seed in range(3)) < 1_010_000
        assert learner.is_exact_at(worker)

    def test_a_straggler_gets_the_changes_of_all_versions_that_it_has_skipped(self, actors):
        worker, learner = start_adopter(actors, "a"), start_learner(actors, "a")
        weights = random_weights(1_000_000)
        learner.deliver(weights)
        before = learner.base.sent.nbytes
        worker.is_free.clear()
        for version in range(10):
            weights.view("u2")[version::100] += 1
            learner.publish({"weights": weights})
        worker.is_free.set()
        assert learner.policy.flush(DEADLINE_S)
        assert len(worker.versions) <= 3
        assert learner.base.sent.nbytes - before < weights.nbytes / 10
        assert learner.is_exact_at(worker)

    def test_a_member_keeps_a_version_for_each_declaration_of_each_publisher(self, actors):
        start_adopter(actors, "a")
        learners = [start_learner(actors, "a", name=name) for name in ("lab", "other")]
        senders = [(each, declaration) for each in learners for declaration in (each.policy, each.critic)]
        values = [random_weights(1_000_000, seed) for seed in range(len(senders))]
        for most_bytes in (1_010_000, 10_000):
            for (learner, declaration), weights in zip(senders, values, strict=True):
                assert learner.deliver(weights, declaration) < most_bytes

    def test_a_member_without_its_base_gets_the_whole_value_and_then_changes_again(self, actors, caplog):
        worker, learner = start_adopter(actors, "a"), start_learner(actors, "a")
        weights = random_weights(1_000_000)
        learner.deliver(weights)
        worker.base._parts.incoming_calls._kept_versions.clear()
        assert weights.nbytes < learner.deliver(weights) < 1.1 * weights.nbytes
        assert learner.deliver(weights) < weights.nbytes / 100
        assert worker.versions == [0, 1, 2]
        assert learner.is_exact_at(worker)
        assert complaints(caplog) == []

    def test_a_damaged_change_never_reaches_the_handler(self, actors, monkeypatch, caplog):
        worker, learner = start_adopter(actors, "a"), start_learner(actors, "a")
        weights, lend = random_weights(1_000_000), ChangeSender._lend_version

        def without_patches(sender, base):
            version, buffers = lend(sender, base)
            return replace(version, entries=[[]]) if base else version, buffers

        learner.deliver(weights)
        monkeypatch.setattr(ChangeSender, "_lend_version", without_patches)
        assert learner.deliver(weights) > weights.nbytes
        assert worker.versions == [0, 1]
        assert learner.is_exact_at(worker)
        assert "a/worker asks for the whole value, since a change is damaged" in complaints(caplog)[0]

    def test_a_slow_upload_holds_up_neither_publish_nor_other_members(self, actors, monkeypatch):
        first, learner = start_adopter(actors, "a"), start_learner(actors, "a")
        weights, post = random_weights(1_000_000), Outlet.post
        has_begun, may_end = threading.Event(), threading.Event()

        def slow_post(outlet, members, *args, **options):
            if at("b/worker") in members:
                has_begun.set()
                assert may_end.wait(DEADLINE_S)
            return post(outlet, members, *args, **options)

        learner.deliver(weights)
        monkeypatch.setattr(Outlet, "post", slow_post)
        newcomer = start_adopter(actors, "b")
        learner.ctx.relationships.add_to_relationship("worker", newcomer.id)
        assert has_begun.wait(DEADLINE_S)
        for version in (1, 2):
            weights.view("u2")[::100] += 1
            learner.publish({"weights": weights})
            wait_until(lambda version=version: version in first.versions)
        may_end.set()
        assert learner.policy.flush(DEADLINE_S)
        assert newcomer.versions == [0, 2]
        assert learner.is_exact_at(first, newcomer)

    def test_a_newer_version_waits_for_the_upload_of_a_cancelled_one(self, actors, monkeypatch):
        worker, learner = start_adopter(actors, "a"), start_learner(actors, "a")
        weights, post = random_weights(1000), Outlet.post
        has_begun, may_end = threading.Event(), threading.Event()

        def slow_first_post(*args, **options):
            if not has_begun.is_set():
                has_begun.set()
                assert may_end.wait(DEADLINE_S)
            return post(*args, **options)

        monkeypatch.setattr(Outlet, "post", slow_first_post)
        learner.publish({"weights": weights})
        assert has_begun.wait(DEADLINE_S)
        learner.ctx.relationships.remove_from_relationship("worker", worker.id)
        wait_until(lambda: not admitted(learner))
        learner.publish({"weights": weights})
        learner.ctx.relationships.add_to_relationship("worker", worker.id)
        wait_until(lambda: admitted(learner))
        has_overtaken = learner.policy.flush(0.3)
        may_end.set()
        assert not has_overtaken
        assert learner.policy.flush(DEADLINE_S)
        assert learner.is_exact_at(worker)

    @pytest.mark.parametrize("end", ["stop", "late stop", "stop of the role"])
    def test_a_stop_finishes_the_last_upload_within_its_time(self, actors, monkeypatch, end):
        is_in_time = end != "late stop"
        worker, learner = start_adopter(actors, "a"), start_learner(actors, "a")
        post, finish, may_begin = Outlet.post, ChangeSender.finish_uploads, threading.Event()

        def late_post(*args, **options):
            assert may_begin.wait(DEADLINE_S)
            return post(*args, **options)

        def release_and_finish(sender, deadline):
            if is_in_time:
                may_begin.set()
            return finish(sender, deadline)

        learner.deliver(random_weights(1000))
        monkeypatch.setattr(Outlet, "post", late_post)
        monkeypatch.setattr(ChangeSender, "finish_uploads", release_and_finish)
        learner.publish({"weights": random_weights(20_000_000)})
        if end == "stop of the role":
            learner.base.stop_role("learner")
        stopping = in_thread(learner.base.stop, DEADLINE_S if is_in_time else 0.1)
        assert stopping.result(DEADLINE_S) == is_in_time
        may_begin.set()
        wait_until(lambda: learner.is_exact_at(worker) == is_in_time)
