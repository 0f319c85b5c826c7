"""Coordinators with rounds of their own: the check of their options, and a subclass of `Aggregation`."""

from __future__ import annotations

import pytest

import roleml.essentials as rml
from roleml import federated
from roleml.core.role.exceptions import HandlerError
from roleml.library.architectures import Architecture, Coordinator, Observer
from roleml.library.rounds import Aggregation


def star(coordinator):
    class Star(Architecture):
        supports = Architecture.supports | {"secure-sum"}

        def build(self, setup):
            roles = {
                "client.*": {"trainer": setup.trainer("server")},
                "server": {"coordinator": setup.coordinator(coordinator)},
            }
            rules = {"server": {"client": "client.*/trainer"}}
            return {"profiles": [{"name": "server"}], "roles": roles, "relationship_rules": rules}

    return Star


def train(architecture, **options):
    usual = {"clients": 4, "rounds": 2, "metric": "loss", "quiet": True}
    return federated.train("mlp", "digits", architecture=architecture, **usual | options)


class MeasuresFirst(Coordinator):
    first_task = "evaluate"

    def train_round(self, this):
        if this.number == 0:
            message = rml.Message({}, {"update": self.model().get_params()})
            list(self.ask(this, self.first_task, dict.fromkeys(self.clients(), message)))
        else:
            self.train_later_round(this)

    train_later_round = Coordinator.train_round


class ReadsUpdatesFirst(MeasuresFirst):
    first_task = "train2"


class CallsDirectlyLater(MeasuresFirst):
    def train_later_round(self, this):
        self.model().set_params(self.call_task(self.clients()[0], "train").result())


class DirectObserver(Observer):
    def train_round(self, this):
        for client in self.clients():
            self.models()[client] = self.call_task(client, "train").result()


@pytest.mark.parametrize("options", [{"merger": "median"}, {"updates": "secure-sum"}, {"updates": "half"}])
@pytest.mark.first_rows(2)
def test_a_round_that_only_measures_is_not_judged(options, caplog):
    run = train(star(MeasuresFirst), **options)
    assert "not applied" not in caplog.text
    usual = train(star(Coordinator), rounds=1, **options)
    assert run.result["test_loss"] == pytest.approx(usual.result["test_loss"], rel=1e-3)


@pytest.mark.parametrize(
    ("role", "number"), [(ReadsUpdatesFirst, 1), (CallsDirectlyLater, 2), (DirectObserver, 1)]
)
@pytest.mark.parametrize("protection", [{"updates": "secure-sum"}, {"clip": 1.0}])
def test_the_first_training_without_its_protection_stops_the_run(role, number, protection):
    with pytest.raises(HandlerError, match=f"round {number} of {role.__name__} has not applied"):
        train(star(role), **protection)


@pytest.mark.parametrize(
    ("architecture", "options", "counts"),
    [
        (star(Coordinator), {}, [3, 3]),
        (star(Coordinator), {"per_round": 3}, [2, 2]),
        (star(Coordinator), {"enough": 1}, [1, 1]),
        ({"type": "hierarchy", "options": {"aggregators": 2}}, {}, [1, 1, 1, 1]),
    ],
)
def test_rounds_pass_through_collect_and_keep_their_participation(architecture, options, counts, monkeypatch):
    seen = []

    class WithoutFirstClient(Aggregation):
        def collect(self, groups, this, *, key, waits, **training):
            smaller = [(params, clients[1:]) for params, clients in groups]
            sums = super().collect(smaller, this, key=key, waits=waits, **training)
            seen.extend(total.count for total in sums)
            return sums

    for module in ("coordinator", "base_aggregator"):
        monkeypatch.setattr(f"roleml.library.architectures.{module}.Aggregation", WithoutFirstClient)
    train(architecture, **options)
    assert seen == counts
