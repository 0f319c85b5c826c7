"""Options of architectures, their graphs, and what they refuse before a run."""

from __future__ import annotations

import pytest

from roleml import federated
from roleml.core.builders.errors import ConfigError
from roleml.federated.training import experiment_of
from roleml.library.architectures import Architecture, ClientNames, Coordinator
from roleml.library.architectures.graphs import neighbours_in
from roleml.simulation import Experiment


def config_of(architecture, **options):
    if isinstance(architecture, tuple):
        architecture = dict(zip(("type", "options"), architecture, strict=True))
    return experiment_of(
        **{"model": "mlp", "data": "digits", "clients": 6, **options}, architecture=architecture
    ).config


@pytest.mark.parametrize(
    ("architecture", "options", "text"),
    [
        ("gosip", {}, "did you mean 'gossip'"),
        ("FedBuff", {}, "did you mean 'async'"),
        ("server", {"algorithm": "gossip"}, "write 'architecture: gossip'"),
        ("server", {"algorithm": "fedbuff"}, "write 'architecture: async'"),
        ("gossip", {"epsilon": 8}, "Add 'of: records' to protect single records, or use server"),
        ({"gossip": {"graph": "ring"}}, {}, "of the form {type: gossip"),
        ("math.pi", {}, "is not a subclass of"),
        (("gossip", {"grap": "ring"}), {}, "no option 'grap'; did you mean 'graph'"),
        (("local", {"steps": 2}), {}, "it has no options"),
        (("gossip", {"graph": "star"}), {}, "ring"),
        (("gossip", {"degree": 3}), {}, "'degree' needs 'graph: random'"),
        (("gossip", {"graph": "random", "degree": 6}), {}, "6 peers allow at most 5"),
        (("gossip", {"graph": "torus"}), {"clients": 7}, "7 peers do not fill rows and columns"),
        (("gossip", {"graph": [[1, 2], [3, 4], [4, 5], [5, 6]]}), {}, "no path from client1 to client3"),
        (("gossip", {"graph": [[0, 1]]}), {}, "there is no client 0; write a number from 1 to 6"),
        (("gossip", {"mode": "push"}), {"algorithm": "median"}, "too few models for a robust merger"),
        ("gossip", {"algorithm": "trimmed-mean"}, "has 2 neighbours, and the run's merger needs 9"),
        ("gossip", {"clients": 1}, "gossip needs 1"),
        ("gossip", {"updates": "delta"}, "peers have none"),
        (
            "gossip",
            {"updates": "small"},
            "'updates' is small, which does not work in gossip.*server, hierarchy or async",
        ),
        ("gossip", {"per_round": 2}, "each peer trains in each round"),
        (("hierarchy", {"aggregators": 7}), {}, "has 7 for 6 members"),
        (("hierarchy", {"aggregators": [2, 3]}), {}, "has 3 for 2 members"),
        (("hierarchy", {"aggregators": [3, 2], "steps": [2]}), {}, "1 numbers for 2 levels"),
        (("hierarchy", {"steps": 0}), {}, "'steps' is 0"),
        (("hierarchy", {"aggregators": {"a": [1, 2, 3], "b": [4, 5]}}), {}, "lists client6 0 times"),
        (("hierarchy", {"aggregators": {"a": [1, 2, 3], "b": [3, 4, 5, 6]}}), {}, "lists client3 2 times"),
        (("hierarchy", {"aggregators": {"a": {"label": "east"}}}), {}, "only the sites of a hub have labels"),
        (("hierarchy", {"aggregators": 3}), {"algorithm": "median"}, "a group has 2 clients"),
        (("hierarchy", {"aggregators": 6}), {"updates": "secure-sum"}, "a group has 1 client"),
        ("hierarchy", {"algorithm": "median", "updates": "secure-sum"}, "needs single updates"),
        ("hierarchy", {"algorithm": "median", "updates": "random-k"}, "CoordinateMedian cannot compare"),
        ("hierarchy", {"epsilon": 8}, "'epsilon' is 8, which does not work in hierarchy"),
        (
            "hierarchy",
            {"updates": [{"clip": {"norm": 1}}, {"noise": {"multiplier": 1}}]},
            "before the server could add noise",
        ),
        (("async", {"buffer": 7}), {}, "need 7 clients"),
        (("async", {"buffer": 2}), {"algorithm": "median"}, "the run's merger needs 3"),
        (("async", {"rate": 0}), {}, "'rate' is 0"),
        ("async", {"updates": [{"clip": {"norm": 1, "quantile": 0.5}}]}, "with a quantile"),
        ("local", {"algorithm": "fedadam"}, "no client uses the updates of another"),
        ("gossip", {"model": "trees"}, "must be server for trees"),
        ("server", {"baselines": True, "epsilon": 8}, "which the noise hides"),
        ("hierarchy", {"baselines": True, "updates": "secure-sum"}, "which the secure sums hide"),
        ("local", {"baselines": True}, "that the clients train together"),
        ("server", {"baselines": True, "test": 0}, "a test set at the clients"),
    ],
)
def test_a_wrong_option_is_refused_before_the_run(architecture, options, text):
    with pytest.raises(ConfigError, match=text):
        config_of(architecture, **options)


@pytest.mark.parametrize(
    ("graph", "count", "degree"),
    [
        ("ring", 7, 2),
        ("torus", 12, 4),
        ("complete", 5, 4),
        ("random", 30, 4),
        ("random", 10, 3),
        ("random", 6, 5),
    ],
)
def test_all_peers_of_a_graph_have_its_degree(graph, count, degree):
    near = neighbours_in(graph, [f"p{i}" for i in range(count)], degree, seed=1)
    assert {len(each) for each in near.values()} == {degree}
    assert all(peer in near[other] and peer != other for peer in near for other in near[peer])


def test_a_random_graph_follows_the_seed_and_is_not_a_circle_of_near_neighbours():
    one, same, other = (neighbours_in("random", list(map(str, range(60))), 4, seed) for seed in (1, 1, 2))
    assert one == same != other
    triangles = sum(len({*one[a]} & {*one[b]}) for a in one for b in one[a]) / 6
    assert triangles < 20  # such a circle has 60


def test_placeholders_stand_for_the_devices_of_a_run():
    devices, clients = {"c": ["east"], "a": ["east", "gpu"], "b": []}, ClientNames(None)
    patterns = [ClientNames.ALL, clients.share(0, 2), clients.share(1, 2), clients.labelled("east"), "server"]
    assert [ClientNames.resolved(each, devices) for each in patterns] == ["c|a|b", "a", "b|c", "c|a", None]


def test_groups_may_have_the_names_that_the_data_give_their_clients(tmp_path):
    rows = [f"{site},{i},{i % 2}" for site in ("oslo", "cork", "riga") for i in range(20)]
    (tmp_path / "a.csv").write_text("\n".join(["site,x,y", *rows]))
    architecture = "hierarchy", {"aggregators": {"east": ["oslo", "riga"], "west": ["cork"]}}
    rules = config_of(architecture, data="a.csv", by="site", target="y", clients=None)["relationship_rules"]
    assert rules["aggregator-east"] == {"client": "client2|client3/trainer"}
    del architecture[1]["aggregators"]["west"]
    with pytest.raises(ConfigError, match="lists cork 0 times"):
        config_of(architecture, data="a.csv", by="site", target="y", clients=None)


def test_baselines_do_not_keep_a_model_that_the_clients_no_longer_have(tmp_path):
    other = {"impl": {"model": {"constructor_args": {"lr": 0.5}}}}
    short = {"federated": {"model": "mlp", "data": "digits", "architecture": "pooled"}}
    with pytest.raises(ConfigError, match="change pool/trainer too"):
        _ = Experiment(tmp_path / "a.yaml", {**short, "roles": {"client.*": {"trainer": other}}}).config
    both = Experiment(
        tmp_path / "a.yaml", {**short, "roles": {"client.*": {"trainer": other}, "pool": {"trainer": other}}}
    )
    assert both.config["roles"]["pool"]["trainer"]["impl"]["model"]["constructor_args"]["lr"] == 0.5


class Plain(Architecture):
    def build(self, setup):
        return {
            "profiles": [{"name": "centre"}],
            "roles": {
                ClientNames.ALL: {"trainer": setup.trainer("centre")},
                "centre": {"coordinator": setup.coordinator(Coordinator)},
            },
            "relationship_rules": {"centre": {"client": f"{ClientNames.ALL}/trainer"}},
        }


@pytest.mark.parametrize("rules", [{}, {"centre": {"clients": "client.*/trainer"}}])
def test_a_coordinator_without_clients_is_refused_instead_of_waiting(rules):
    class Lonely(Plain):
        def build(self, setup):
            return {**super().build(setup), "relationship_rules": rules}

    with pytest.raises(ConfigError, match=r"has no clients; add .*'centre': \{'client'"):
        config_of(Lonely)


@pytest.mark.slow
def test_an_own_architecture_gets_what_the_server_gets_and_refuses_what_it_does_not_declare():
    options = {"clients": 3, "alpha": 1.0, "rounds": 2, "updates": "small", "scores": ["f1"], "quiet": True}
    server, own = (
        federated.train("mlp", "digits", architecture=each, **options) for each in ("server", Plain())
    )
    assert own.result == server.result
    assert [row["total_bytes"] for row in own.metrics] == [row["total_bytes"] for row in server.metrics]
    ((x, _), *_) = server.data.batches("test")
    assert federated.load(own.folder).predict(x) == federated.load(server.folder).predict(x)
    with pytest.raises(ConfigError, match=r"does not work in Plain: .*'noise' is not in 'supports'"):
        config_of(Plain, epsilon=8)


@pytest.mark.parametrize(("beta", "clients", "at_least"), [(0.1, 12, 10), (0.1, 20, None), (0, 6, None)])
def test_a_round_waits_for_the_models_that_a_trimmed_mean_needs(beta, clients, at_least):
    config = config_of("server", clients=clients, merger={"type": "trimmed-mean", "options": {"beta": beta}})
    assert config["roles"]["server"]["coordinator"]["options"].get("at_least") == at_least
