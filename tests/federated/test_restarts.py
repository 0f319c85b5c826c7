"""A restart keeps the training of models and roles that do little for it, or says why it cannot."""

from __future__ import annotations

import shutil
from pathlib import Path

import numpy as np
import pytest

import roleml.essentials as rml
from roleml import federated
from roleml.library.architectures import Architecture, ClientNames, Observer
from roleml.library.rounds.coordinating import BaseCoordinator
from roleml.library.rounds.stored_weights import StoredWeights
from roleml.shared.usage import CommandError
from roleml.simulation import entry_point
from tests.four_methods import Linear, WithStateOfOptimizer
from tests.kills import BETWEEN_ROUNDS, WITHIN_ROUND, copying_checkpoints

X = np.random.default_rng(0).normal(size=(200, 4)).astype(np.float32)
Y = X[:, :3].argmax(axis=1)
#: the options of a run that keeps its best round, which with these data is always the last one
WITH_BEST = {"validation": 0.2, "metric": "loss"}


def train(checkpoint="saved", model=Linear, **options):
    options = {"clients": 2, "rounds": 4, "validation": 0, "quiet": True, **options}
    return federated.train(model, (X, Y), checkpoint=checkpoint, resume=True, **options)


def assert_same(first, second):
    assert first.model.weight.any()
    np.testing.assert_array_equal(first.model.weight, second.model.weight)


def fail_in_round_3(patch):
    tell = BaseCoordinator._tell
    patch.setattr(BaseCoordinator, "_tell", lambda role, this: 1 / 0 if this.shown == 3 else tell(role, this))


class Peer(rml.Role):
    params = None

    @rml.Task(expand=True)
    def step(self, _, first):
        training = self.call_task("trainer", "train2", {}, {"update": self.params or first})
        self.params = training.result()["update"]
        return self.params

    def state_dict(self):
        return {"params": self.params}

    def load_state_dict(self, state_dict):
        self.params = state_dict["params"]


class Clock(Observer):
    def train_round(self, this):
        trainer_of = {rml.RoleInstanceID(client.actor_name, "peer"): client for client in self.clients()}
        message = rml.Message({}, {"first": self.first_params})
        for answer in self.ask(this, "step", dict.fromkeys(trainer_of, message)):
            self.models()[trainer_of[answer.client]] = answer.value
            this.answers[trainer_of[answer.client]] = {}


class Peers(Architecture):
    peer = Peer

    def build(self, setup):
        peer = {**setup.role(self.peer), "callers": ["observer"]}
        return {
            "profiles": [{"name": "observer"}],
            "roles": {
                ClientNames.ALL: {"trainer": setup.trainer("observer"), "peer": peer},
                "observer": {"coordinator": Clock.configured(setup)},
            },
            "relationship_rules": {"observer": {"client": f"{ClientNames.ALL}/trainer"}},
        }


RUNS = {
    "fedadam": {"algorithm": "fedadam"},
    "state without weights": {"model": WithStateOfOptimizer},
    "own peers": {"architecture": f"{__name__}.Peers"},
    **{name: {"architecture": name} for name in ("gossip", "local", "pooled")},
    "hierarchy": {"architecture": {"type": "hierarchy", "options": {"aggregators": 2, "steps": 1}}},
}


@pytest.mark.parametrize("name", RUNS)
@pytest.mark.first_rows(2)
def test_a_killed_run_ends_with_the_weights_of_an_undisturbed_one(name, caplog):
    with copying_checkpoints("saved", after_round=2):
        whole = train(**RUNS[name])
    for folder in (BETWEEN_ROUNDS, WITHIN_ROUND):
        resumed = train(folder, **RUNS[name])
        assert [row["round"] for row in resumed.metrics] == [3, 4]
        assert_same(resumed, whole)
    assert "is not saved" not in caplog.text


class Counting(Linear):
    def train(self, batches, **_):
        self.weight += 1
        return {}


def test_an_asynchronous_run_keeps_the_training_of_all_rounds():
    options = {"model": Counting, "architecture": "async", "clients": 1}
    with copying_checkpoints("saved", after_round=2):
        train(**options)
    assert train(BETWEEN_ROUNDS, **options).model.weight == pytest.approx(4)


class PeerWithInbox(Peer):
    @rml.Task(expand=True)
    def step(self, _, first):
        self.call("peer", "receive")
        return first

    @rml.Service(expand=True)
    def receive(self, _):
        self.params = {}


class PeerWithEvents(Peer):
    @rml.EventHandler("trainer", "epoch-completed")
    def on_epoch(self, *_):
        pass


class PeerWithObject(Peer):
    def state_dict(self):
        return {"params": object()}


@pytest.mark.parametrize(
    ("peer", "warning"),
    [
        (PeerWithInbox, "role peer is not saved after 'receive'"),
        (PeerWithEvents, "role peer is not saved after 'on_epoch'"),
        (PeerWithObject, "role peer starts afresh"),
    ],
)
def test_the_first_round_warns_of_state_that_it_cannot_save(peer, warning, monkeypatch, caplog):
    monkeypatch.setattr(Peers, "peer", peer)
    train(rounds=1, **RUNS["own peers"])
    assert caplog.text.count(warning) == 1


def test_a_model_that_does_not_take_its_weights_back_is_refused(monkeypatch):
    train(rounds=2)
    with monkeypatch.context() as patch:
        patch.setattr(Linear, "set_params", lambda *_: None)
        with pytest.raises(rml.HandlerError, match=r"other weights.*'start_from'"):
            train()
    assert_same(train(), train("whole"))


@pytest.mark.extra
def test_a_torch_model_that_loads_other_weights_is_refused(monkeypatch):
    from torch import nn

    from roleml.library.models.torch.base import SimpleTorchModel

    module = nn.Linear(4, 3)
    train(model=module, rounds=1)
    monkeypatch.setattr(SimpleTorchModel, "load_state_dict", lambda *_: None)
    with pytest.raises(rml.HandlerError, match="other weights"):
        train(model=module)


class TestCheckpointsOfEarlierReleases:
    """They lack the entry with the weights."""

    @pytest.fixture
    def earlier(self):
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(StoredWeights, "state_dict", lambda _: {})
            yield patch

    @pytest.mark.parametrize("options", [WITH_BEST, RUNS["gossip"]], ids=["best round", "own models"])
    def test_the_weights_are_recovered_from_the_rest_of_the_state(self, earlier, options):
        with copying_checkpoints("saved", after_round=2):
            whole = train(**options)
        earlier.undo()
        assert_same(train(BETWEEN_ROUNDS, **options), whole)

    @pytest.mark.first_rows(1)
    @pytest.mark.parametrize("options", [WITH_BEST, {}], ids=["best round", "saved model"])
    def test_a_finished_run_is_repeated_and_extended(self, earlier, options):
        first = train(rounds=2, **options)
        earlier.undo()
        assert_same(train(rounds=2, **options), first)
        assert_same(train(**options), train("whole", **options))

    def test_lost_weights_are_refused_and_the_saved_model_stays(self, earlier):
        fail_in_round_3(earlier)
        with pytest.raises(rml.HandlerError, match="division"):
            train(output="run")
        earlier.undo()
        saved = Path("run/model.npz").read_bytes()
        with pytest.raises(rml.HandlerError, match=r"saved no weights.*model\.npz as 'start_from'"):
            train(output="run")
        assert Path("run/model.npz").read_bytes() == saved
        shutil.rmtree("run")
        with pytest.raises(rml.HandlerError, match=r"saved no weights.*Begin a new run"):
            train(output="run")
        assert not list(Path("run").glob("model.*"))


def test_the_model_of_an_interrupted_run_predicts_with_a_warning(monkeypatch, caplog):
    whole = train("whole")

    def execute_until_ctrl_c(*arguments, **options):
        execute(*arguments, **options)
        raise KeyboardInterrupt

    execute = entry_point.execute
    monkeypatch.setattr(entry_point, "execute", execute_until_ctrl_c)
    with pytest.raises(KeyboardInterrupt):
        train(output="run")
    np.testing.assert_array_equal(federated.load("run", Linear).predict_proba(X), whole.predict_proba(X))
    assert "not complete, but interrupted" in caplog.text
    Path("run/predictor.json").unlink()
    with pytest.raises(CommandError, match=r"it has weights.*'start_from'"):
        federated.load("run", Linear)


def test_a_private_run_says_why_it_trains_no_further_rounds():
    first = train(rounds=2, epsilon=8)
    resumed = train(epsilon=8)
    assert_same(resumed, first)
    assert "stays at 2 of 4: the privacy budget is spent" in " ".join(str(resumed).split())


@pytest.mark.extra
def test_a_run_with_protected_records_says_why_it_takes_no_further_rounds():
    from torch import nn

    options = {"model": nn.Linear(4, 3), "epsilon": 8, "of": "records", "batch_size": 200}
    train(rounds=1, **options)
    with pytest.raises(CommandError, match="whole privacy budget"):
        train(**options)
