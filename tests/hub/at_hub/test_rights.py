"""The rights of runs and users, on real processes: `north` trusts the users' keys, and `south` nobody."""

from __future__ import annotations

import io
import signal
import threading
import zipfile
from collections.abc import Iterator
from contextlib import contextmanager
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

import pytest

from roleml import federated
from roleml.cli.main import main
from roleml.hub.at_user.client import HubClient
from roleml.hub.common.messages import Orders, from_mapping
from roleml.hub.ui.servers import HubPageServer
from roleml.runs.result_lines import format_number
from roleml.runs.run import Run
from roleml.shared.usage import CommandError
from tests.broker.broker import Broker
from tests.broker.fixtures import vhost_on
from tests.hub.world import ADMIN, World, study, world_on, write

pytestmark = [pytest.mark.cold_starts, pytest.mark.one_try("privacy"), pytest.mark.extra]  # signatures


@pytest.fixture(scope="module")
def world(broker_node: Broker, tmp_path_factory: pytest.TempPathFactory) -> Iterator[World]:
    folder = tmp_path_factory.mktemp("rights")
    for name, rows in (("laptop", 100), ("north", 300), ("south", 500)):
        lines = [f"{n % 2 * 10 + n % 7},{'ab'[n % 2]}\n" for n in range(rows)]
        (folder / f"{name}.csv").write_text("".join(["size,label\n", *lines]), encoding="utf-8")
    with vhost_on(broker_node) as vhost, world_on(broker_node, vhost, folder, ["north", "south"]) as world:
        world.configure("north", data="north.csv")
        world.configure("south", data="south.csv", trusts={})
        world.start_all("hub", "north", "south")
        yield world


def typed(world: World, user: str, *words: object) -> int:
    return main([*map(str, words), "--broker", world.urls[user]])


def short_form(world: World, name: str, **options: Any) -> Path:
    federated = {"data": "laptop.csv", "model": "mlp", "rounds": 3, "clients": 5, **options}
    return write(world.folder / f"{name}.yaml", {"federated": federated})


def test_an_unsigned_run_of_the_library_trains_on_the_data_of_each_device(
    world: World, capsys: pytest.CaptureFixture[str]
) -> None:
    assert typed(world, "bob", "submit", short_form(world, "plain", lr=0.5), "--watch") == 0
    (number, watched), folder = capsys.readouterr(), world.folder / "plain"
    assert typed(world, "bob", "fetch", int(number), "--output", folder) == 0
    run, fetched = Run.read(folder), capsys.readouterr()
    assert fetched.out == f"{folder}\n"
    for text in (watched, fetched.err):
        assert f"test_accuracy {format_number(run.result['clients.test_accuracy'])}" in text
    assert run.details["hub"]["devices"] == {"north": "north", "south": "south"}
    assert run.result["clients.test_accuracy"] > 0.9
    assert list(federated.load(folder).predict(world.folder / "laptop.csv")[:4]) == list("abab")


@pytest.mark.parametrize("signed", [False, True])
def test_a_device_refuses_code_that_it_was_never_told_of(
    world: World, capsys: pytest.CaptureFixture[str], signed: bool
) -> None:
    file, key = study(world.folder, "own", 1, devices="south"), world.folder / "keys" / "alice.key"
    assert typed(world, "alice", "submit", file, "--watch", *(["--sign", key] if signed else [])) == 1
    number, told = capsys.readouterr()
    reason = "it has no key of alice under 'trusts'" if signed else "the run is not signed"
    assert f"south: application.Trainer is not allowed here, and {reason}" in told
    assert world.ended(int(number)).state == "refused"
    assert f"run {int(number)} of alice has the process" not in world.log("south")


def test_a_name_that_the_judgement_overlooks_is_not_imported(world: World) -> None:
    made = "made-by-an-unsigned-run"
    dataset = {"constructor_args": {"augment": [{"os.mkdir": {"path": made}}]}}
    file = short_form(world, "hidden")
    file.write_text(
        f"{file.read_text()}roles: {{client.*: {{trainer: {{impl: {{dataset: {dataset}}}}}}}}}\n"
        "fleet: {devices: south}\n"
    )
    number = world.submit(file, signed=False)
    assert world.ended(number).state == "failed"
    assert "os.mkdir is not allowed here" in str(world.client().view(number).refusals)
    assert not list(world.folder.rglob(made))


@contextmanager
def site_of(client: HubClient) -> Iterator[HubPageServer]:
    with HubPageServer(client) as site:
        thread = threading.Thread(target=site.serve_forever)
        thread.start()
        try:
            yield site
        finally:
            site.shutdown()
            thread.join()


def page(site: HubPageServer, path: str, method: str = "GET", secret: str | None = None) -> tuple[int, bytes]:
    connection = HTTPConnection("127.0.0.1", site.server_port)
    try:
        connection.request(method, f"/{site.secret if secret is None else secret}/{path}")
        with connection.getresponse() as response:
            return response.status, response.read()
    finally:
        connection.close()


def test_only_its_owner_and_admins_see_and_stop_a_run(
    world: World, capsys: pytest.CaptureFixture[str]
) -> None:
    number = world.held(study(world.folder, "private", 1, devices="north"))
    bob, paths = world.client("bob"), [f"runs/{number}/{each}" for each in ("", "now", "stop", "run.zip")]

    assert number not in [run.number for run in bob.overview().runs]
    assert {each.name: (each.state, each.detail) for each in bob.overview().devices}["north"] == ("busy", "")
    for command in ("watch", "stop", "fetch"):
        assert typed(world, "bob", command, number) == 2
        assert f"bob has no run {number}" in capsys.readouterr().err
    with pytest.raises(CommandError, match="bob has no run"):
        bob.ask("read-file", number=number, name="run.json", offset=0)
    with pytest.raises(CommandError, match="not a file of the run"):
        world.client().ask("read-file", number=number, name="../../queue/queue", offset=0)
    assert from_mapping(Orders, bob.ask("check-in", told={})).runs == []  # as if he were a site
    assert typed(world, "bob", "stop", number, "--name", "alice") != 0
    assert typed(world, "south", "stop", number) == 2
    assert "south is not among the 'users'" in capsys.readouterr().err

    with site_of(bob) as bobs, site_of(world.client()) as own:
        assert b"private" not in page(bobs, "")[1]
        assert b"private" in page(own, "")[1]
        refusal = page(own, "x", secret="wrong")
        assert refusal[0] == 404
        assert own.secret.encode() not in refusal[1]
        for method in ("GET", "POST"):
            assert {page(bobs, path, method)[0] for path in paths} == {404}
            for secret in ("", bobs.secret, own.secret[:-1]):
                assert {page(own, path, method, secret) for path in ("", *paths)} == {refusal}
        assert [page(own, path)[0] for path in paths] == [200] * 4  # the page `stop` only asks
        with zipfile.ZipFile(io.BytesIO(page(own, paths[3])[1])) as archive:
            assert f"run-{number}/run.json" in archive.namelist()
    assert world.client().view(number).state == "running"

    # A site that is away gets the order when it returns.
    world.programs["north"].send_signal(signal.SIGSTOP)
    with site_of(world.client(ADMIN)) as admins:
        assert page(admins, paths[2], "POST")[0] == 303
    view = world.client().view(number)
    assert (view.state, view.reason, "north" in view.waiting) == ("stopped", "by carol", True)
    assert world.processes("north", number)
    world.programs["north"].send_signal(signal.SIGCONT)
    world.until(lambda: not world.processes("north", number) and not world.client().view(number).waiting)
