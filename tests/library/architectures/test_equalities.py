"""Each architecture agrees with a plain loop, and with `server` where the two must be equal."""

from __future__ import annotations

import numpy as np
import pytest
import torch  # noqa: F401  # `make unit` leaves this file out

from roleml.library.architectures.turns import Turns
from tests.library.architectures.softmax import (
    DATA,
    FIRST,
    SIZES,
    epoch,
    fedavg,
    own_weights,
    server_with_equal_weights,
    train,
    weight_of,
)

pytestmark = pytest.mark.check

ALL, MODEL_BYTES = range(len(SIZES)), FIRST.nbytes


def close(expected):
    return pytest.approx(np.asarray(expected), abs=2e-6)


def total_bytes(trained):
    return [row["total_bytes"] / MODEL_BYTES for row in trained.metrics]


def test_a_hierarchy_with_one_step_is_the_server():
    server = weight_of(train("server"))
    assert server == close(fedavg(FIRST, ALL, 3))
    for aggregators in (2, [4, 2], {"small": [3], "large": [1, 2, "client4", 5, 6]}):
        assert weight_of(train("hierarchy", aggregators=aggregators)) == close(server)


def mean_of_groups(models, groups):
    return np.average(models, axis=0, weights=[sum(SIZES[i] for i in group) for group in groups])


def test_a_hierarchy_with_several_steps_and_fedprox():
    groups, weight = [(0, 1), (2, 3), (4, 5)], FIRST
    for steps in (3, 3, 1):  # the last merge comes early, after seven rounds
        weight = mean_of_groups([fedavg(weight, group, steps, mu=0.5) for group in groups], groups)
    fedprox = {"algorithm": {"type": "fedprox", "options": {"mu": 0.5}}}
    trained = train("hierarchy", 7, fedprox, aggregators=3, steps=3)
    assert weight_of(trained) == close(weight)
    assert [row["round"] for row in trained.metrics] == [3, 6, 7]
    assert total_bytes(trained) == [2 * (6 * 3 + 3), 2 * (6 * 6 + 6), 2 * (6 * 7 + 9)]


def test_a_hierarchy_with_two_levels():
    regions, weight = [[(0,), (1, 2)], [(3,), (4, 5)]], FIRST
    for _ in range(2):
        models = []
        for groups in regions:
            regional = weight
            for _ in range(3):
                regional = mean_of_groups([fedavg(regional, group, 2) for group in groups], groups)
            models.append(regional)
        weight = mean_of_groups(models, [sum(groups, ()) for groups in regions])
    assert weight_of(train("hierarchy", 12, aggregators=[4, 2], steps=[2, 3])) == close(weight)


@pytest.mark.parametrize(("aggregators", "steps"), [(2, 3), ([2, 1], [3, 1])])
def test_a_hierarchy_clips_its_clients_and_not_its_groups(aggregators, steps):
    norm, groups, models = 0.05, [(0, 1, 2), (3, 4, 5)], []
    for group in groups:
        weight = FIRST
        for _ in range(3):
            changes = [epoch(weight, *DATA[i]) - weight for i in group]
            clipped = [change * min(1, 0.999 * norm / np.linalg.norm(change)) for change in changes]
            weight = weight + np.average(clipped, axis=0, weights=[SIZES[i] for i in group])
        assert np.linalg.norm(weight - FIRST) > 1.5 * norm  # so a second clipping would show
        models.append(weight)
    trained = train("hierarchy", 3, {"clip": norm}, aggregators=aggregators, steps=steps)
    assert weight_of(trained) == close(mean_of_groups(models, groups))


def test_a_hierarchy_takes_the_median_in_each_group_and_a_secure_sum_gives_the_mean():
    medians = [np.median([epoch(FIRST, *DATA[i]) for i in group], axis=0) for group in ((0, 1, 2), (3, 4, 5))]
    assert weight_of(train("hierarchy", 1, {"algorithm": "median"}, aggregators=2)) == close(
        np.mean(medians, 0)
    )
    secure = weight_of(train("hierarchy", 2, {"updates": "secure-sum"}, aggregators=2))
    assert secure == pytest.approx(fedavg(FIRST, ALL, 2), abs=1e-3)


def test_async_with_a_full_buffer_and_gossip_on_the_complete_graph_are_the_server_with_equal_weights():
    server = server_with_equal_weights(3)
    assert server == close(fedavg(FIRST, ALL, 3, equal=True))
    assert weight_of(train("async", buffer=6, concurrency=6, next_model="after-step")) == close(server)
    gossip = train("gossip", graph="complete")
    assert weight_of(gossip) == close(server)
    assert own_weights(gossip) == close([server] * 6)


@pytest.mark.parametrize(
    "options",
    [
        {"buffer": 2, "concurrency": 4, "staleness_power": 0.5, "rate": 0.7},
        {"buffer": 1, "concurrency": 6, "staleness_power": 1, "rate": 1, "max_staleness": 4},
    ],
)
def test_fedbuff_with_a_recorded_order_of_answers(options, monkeypatch):
    order, next_answer = [], Turns.next

    def recorded(self, messages):
        answer = next_answer(self, messages)
        order.append(
            ([int(each.actor_name[6:]) - 1 for each in messages], int(answer.client.actor_name[6:]) - 1)
        )
        return answer

    monkeypatch.setattr(Turns, "next", recorded)
    trained = train("async", 4, **options)
    weight, version, buffer, started, stalest, merged = FIRST.astype(float), 0, [], {}, 0, 0
    for asked, client in order:
        started |= dict.fromkeys(asked, (weight, version))
        assert len(started) == options["concurrency"]
        start, old = started.pop(client)
        stalest = max(stalest, version - old)
        if version - old <= options.get("max_staleness", 99):
            buffer.append(
                (epoch(start, *DATA[client]) - start) / (1 + version - old) ** options["staleness_power"]
            )
        if len(buffer) == options["buffer"]:
            weight, version, merged = (
                weight + options["rate"] * np.mean(buffer, 0),
                version + 1,
                merged + len(buffer),
            )
            buffer = []
    assert weight_of(trained) == close(weight)
    assert stalest > 0
    assert merged == 4 * 6
    requests = sum(len(asked) for asked, _ in order)
    assert requests + len(order) <= total_bytes(trained)[-1] <= 2 * requests  # unmerged updates were sent too


def gossip(matrix, rounds):
    models = np.array([FIRST] * 6)
    for _ in range(rounds):
        models = np.einsum("ij,jkl->ikl", matrix, [epoch(models[i], *DATA[i]) for i in ALL])
    return models


def test_gossip_on_a_ring():
    models = gossip(sum(np.roll(np.eye(6), shift, axis=1) for shift in (-1, 0, 1)) / 3, 4)
    trained = train("gossip", 4, graph="ring")
    assert own_weights(trained) == close(models)
    assert weight_of(trained) == close(models.mean(axis=0))
    assert trained.result["distance"] == pytest.approx(np.sqrt(models.var(axis=0).mean()), rel=1e-4)
    assert total_bytes(trained) == [12, 24, 36, 48]


def test_gossip_on_a_star_has_metropolis_weights():
    matrix = np.eye(6) * 5 / 6
    matrix[0, :] = matrix[:, 0] = 1 / 6
    assert own_weights(train("gossip", graph=[[1, other] for other in range(2, 7)])) == close(
        gossip(matrix, 3)
    )


def test_gossip_takes_the_median_of_each_neighbourhood():
    trained = [epoch(FIRST, *DATA[i]) for i in ALL]
    medians = [np.median([trained[(i + step) % 6] for step in (-1, 0, 1)], axis=0) for i in ALL]
    assert own_weights(train("gossip", 1, {"algorithm": "median"})) == close(medians)


def test_gossip_without_rounds_passes_one_model_in_each_turn_and_keeps_the_models_together():
    seconds = (101, 113, 127, 139, 151, 163)  # no two turns end at the same time
    devices = {f"client{i + 1}": {"seconds": {"train2": seconds[i]}} for i in ALL}
    pushed = train("gossip", 10, {"clock": "virtual", "devices": devices}, graph="complete", mode="push")
    alone = train("local", 10)
    assert total_bytes(pushed) == list(range(6, 61, 6))
    assert pushed.result["distance"] < 0.8 * alone.result["distance"]


def test_local_is_a_plain_loop_for_each_client():
    trained = train("local")
    assert own_weights(trained) == close(gossip(np.eye(6), 3))
    assert total_bytes(trained) == [0, 0, 0]


def test_pooled_is_a_plain_loop():
    weight, (x, y) = FIRST, map(np.concatenate, zip(*DATA, strict=True))
    for _ in range(3):
        weight = epoch(weight, x, y)
    trained = train("pooled")
    assert weight_of(trained) == close(weight)
    assert total_bytes(trained) == [0, 0, 0]
