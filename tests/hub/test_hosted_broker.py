"""A study on a provider's broker: what it needs there, the broker's limits, and dropped permissions."""

from __future__ import annotations

import json
import re
from pathlib import Path

import pytest

from roleml.cli.main import main
from roleml.messaging.exceptions import MsgConnectionError
from roleml.messaging.rabbitmq.admin.management import ManagementAPI
from tests.actors import wait_until
from tests.broker.fixtures import vhost_on
from tests.hub.world import study, world_on, write
from tests.programs import ROOT

pytestmark = [pytest.mark.broker, pytest.mark.extra]  # signatures


@pytest.fixture
def management_url(managed_node):
    return f"http://{managed_node.admin}:{managed_node.admin}@127.0.0.1:{managed_node.management_port}"


@pytest.fixture
def api(management_url):
    return ManagementAPI(management_url)


@pytest.fixture
def vhost(managed_node):
    with vhost_on(managed_node) as vhost:
        yield vhost


def count_objects(node, vhost):
    return {
        "connections": len(node.list_connections(vhost)),
        "queues": len(node.list_queues(vhost)),
        "exchanges": len(node.list_exchanges(vhost)),
    }


def documented_counts(runs, queued, **numbers):
    """Evaluate the formulas of the README. `runs` has the number of sites of each run."""
    readme = (ROOT / "brokers/README.md").read_text(encoding="utf-8")
    counts = {
        name: eval(idle, dict(numbers)) + sum(eval(of_run, {"n": sites}) for sites in runs)
        for name, idle, of_run in re.findall(r"^\| (\w+) \| `(.+)` \| `(.+)` \|$", readme, re.MULTILINE)
    }
    counts["queues"] += queued
    return counts


@pytest.mark.long
def test_the_formulas_of_the_readme_give_the_real_counts(managed_node, vhost, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    rows = [f"{number % 7},{number % 2}" for number in range(100)]
    Path("parts.csv").write_text("\n".join(["size,kind", *rows, ""]), encoding="utf-8")
    names = ["north", "south", "east", "west"]
    with world_on(managed_node, vhost, tmp_path, names) as world:

        def check(sites, runs=(), queued=0):
            invitations = len(world.urls) - 1  # the hub has none
            expected = documented_counts(runs, queued, S=sites, I=invitations, W=len(world.clients))
            wait_until(lambda: count_objects(managed_node, vhost) == expected)

        def submit(sites, user, **options):
            options |= {"model": "mlp", "data": "parts.csv", "target": "kind", "rounds": 100_000}
            document = {"federated": options | {"clients": len(sites)}, "fleet": {"devices": "|".join(sites)}}
            return world.submit(write(tmp_path / "run.yaml", document), user)

        def await_third_round(number, user):
            world.seen(number, lambda view: re.match(r"round ([3-9]|\d\d+)/", view.position), user)

        for name in names:
            rules = {} if name == "west" else {"verify_keys": False}  # west's runs have no secure sum
            world.configure(name, data={"parts.csv": str(tmp_path / "parts.csv")}, **rules)
        world.start_all("hub", "north")
        check(sites=1)
        world.start_all(*names[1:])
        check(sites=4)
        first = submit(names[:3], "alice", updates="secure-sum")
        await_third_round(first, "alice")
        check(sites=4, runs=[3])
        await_third_round(submit(["west"], "bob"), "bob")
        check(sites=4, runs=[3, 1])
        submit(["west"], "bob")
        check(sites=4, runs=[3, 1], queued=1)
        assert world.command("alice", "stop", str(first)).end() == 0
        check(sites=4, runs=[1], queued=1)


@pytest.mark.long
@pytest.mark.parametrize("objects", ["connections", "queues"])
def test_a_submitter_reads_which_limit_keeps_a_run_from_starting(managed_node, vhost, api, tmp_path, objects):
    with world_on(managed_node, vhost, tmp_path, ["north"]) as world:
        world.start_all("hub", "north")
        room = {"connections": 2, "queues": 4}[objects]  # for the user and the queued run
        most = count_objects(managed_node, vhost)[objects] + room
        api._ask("PUT", ("vhost-limits", vhost, f"max-{objects}"), json.dumps({"value": most}).encode())
        file = study(tmp_path, "limited", 1)
        user = world.command("alice", "submit", str(file), "--sign", "keys/alice.key", "--watch")
        user.line_with(f"the broker's limit of {objects} is reached")
        assert "certificate" not in user.text
        assert f"can raise max-{objects}" in world.log("hub") + world.log("north")
        if objects == "connections":  # the run only waits
            api.delete("vhost-limits", vhost, "max-connections")
            assert user.end() == 0


@pytest.mark.parametrize("command", ["hub init", "provision"])
@pytest.mark.parametrize("has_vhost", [False, True])
def test_a_broker_that_drops_topic_permissions_is_refused_and_left_unchanged(
    managed_node, management_url, api, tmp_path, monkeypatch, capsys, command, has_vhost
):
    monkeypatch.chdir(tmp_path)
    write(tmp_path / "actor.yaml", {"name": "north"})
    words = ["broker", "provision", "actor.yaml", "--vhost", "hosted", "--apply", management_url]
    if command == "hub init":
        words = ["hub", "init", "hosted", "--sites", "north", "--users", "alice"]
        words += ["--broker", managed_node.url(), "--management", management_url]
    post = ManagementAPI.post

    def post_without_topics(self, *path, body):
        post(self, *path, body={key: each for key, each in body.items() if key != "topic_permissions"})

    def names(kind):
        return {each["name"] for each in api.get(kind)}

    if has_vhost:
        managed_node.add_vhost("hosted")
    users, vhosts = names("users"), names("vhosts")
    with monkeypatch.context() as patch:
        patch.setattr(ManagementAPI, "post", post_without_topics)
        assert main(words) == 2
    assert "does not keep topic permissions" in " ".join(capsys.readouterr().err.split())
    assert (names("users"), names("vhosts")) == (users, vhosts)
    assert [file.name for file in tmp_path.rglob("*") if file.is_file()] == ["actor.yaml"]
    try:
        assert main(words) == 0
        assert names("users") - users <= {"hosted.hub", "hosted.north", "hosted.alice"}
        assert api.get("topic-permissions", "hosted", "hosted.north")
    finally:
        for user in names("users") - users:
            managed_node.delete_user(user)
        managed_node.delete_vhost("hosted")


@pytest.mark.parametrize("error", [MsgConnectionError("no answer"), KeyboardInterrupt()])
@pytest.mark.parametrize("is_imported", [False, True])
def test_a_failed_trial_of_topic_permissions_leaves_nothing_behind(api, monkeypatch, error, is_imported):
    def post_and_fail(*path, body, post=api.post):
        if is_imported:
            post(*path, body=body)
        raise error

    monkeypatch.setattr(api, "post", post_and_fail)
    with pytest.raises(type(error)) as raised:
        api.keeps_topic_permissions("tried", "tried.hub")
    assert raised.value is error
    assert not [each for each in api.get("users") + api.get("vhosts") if each["name"].startswith("tried")]
