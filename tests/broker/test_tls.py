"""TLS with and without client certificates, using the broker settings of the manual."""

from __future__ import annotations

import subprocess
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import urlencode

import pytest
import yaml

from roleml.cli.main import main
from roleml.core.context import RoleInstanceID
from roleml.core.role.base import Role
from roleml.core.role.channels import Service
from roleml.messaging.exceptions import MsgConnectionError
from roleml.messaging.rabbitmq.admin.permissions import grant_of
from roleml.messaging.rabbitmq.admin.tls import certificate_ends
from roleml.messaging.rabbitmq.private.server import Server
from roleml.messaging.rabbitmq.url import BrokerURL
from tests.actors import Actors, wait_until
from tests.broker.node import Node
from tests.broker.ports import ports_of_this_process
from tests.examples.javascript import NodeProgram
from tests.manual import DOCS, code_blocks
from tests.proxy import TunnelProxy, serving

pytestmark = pytest.mark.one_try("privacy")

ROOT = Path(__file__).parents[2]


def make_certificates(folder: Path, *arguments: str) -> Path:
    command = [str(ROOT / "brokers/make-certificates.sh"), str(folder), *arguments]
    subprocess.run(command, check=True, capture_output=True, timeout=200)
    return folder


def test_no_certificate_of_a_user_replaces_that_of_the_broker(tmp_path: Path) -> None:
    make_certificates(tmp_path, "localhost")
    before = (tmp_path / "server.pem").read_bytes()
    script = [str(ROOT / "brokers/make-certificates.sh"), str(tmp_path), "localhost", "server"]
    done = subprocess.run(script, capture_output=True, text=True, timeout=200, check=False)
    assert done.returncode == 2
    assert "<vhost>.<actor>, such as app.server" in done.stderr
    assert (tmp_path / "server.pem").read_bytes() == before


class Secured:
    """A node that accepts only TLS, except for administration by the tests, and certificates of its users."""

    def __init__(self, node: Node, port: int, certificates: Path) -> None:
        self.node = node
        self.port = port
        self.certificates = certificates

    def url(
        self,
        user: str = "",
        host: str = "localhost",
        *,
        login: str = "",
        ca: str = "ca.pem",
        cert: str = "",
    ) -> str:
        options = {"cafile": str(self.certificates / ca)} if ca else {}
        if cert:
            options |= {
                "certfile": str(self.certificates / f"{cert}.pem"),
                "keyfile": str(self.certificates / f"{cert}.key"),
            }
        who = f"{user}{':' + login if login else ''}@" if user else ""
        return f"amqps://{who}{host}:{self.port}/app?{urlencode(options, safe='{}/')}"


@pytest.fixture(scope="module")
def certificates(broker_server: Server) -> Iterator[Path]:
    """A folder with certificates, which the server can read."""
    with tempfile.TemporaryDirectory(prefix="roleml-tls-", dir=broker_server.scratch) as name:
        folder = make_certificates(Path(name), "localhost", "app.alice", "app.bob", "nobody")
        make_certificates(folder / "foreign", "localhost", "app.alice")
        yield folder


def start(server: Server, certificates: Path, *, demanded: bool) -> Iterator[Secured]:
    (port,) = ports_of_this_process(1)
    seen = server.inside(certificates)
    tls, _management = code_blocks(DOCS / "deploy/security.md", "ini")
    (logins,) = code_blocks(DOCS / "reference/rabbitmq.md", "ini")
    manual = tls + logins if demanded else tls
    settings = dict(line.split(" = ") for line in manual.replace("/etc/rabbitmq", str(seen)).splitlines())
    settings["listeners.ssl.default"] = f"127.0.0.1:{port}"
    settings.pop("listeners.tcp", None)  # the port for the tests
    plugins = []
    if demanded:
        plugins.append("rabbitmq_auth_mechanism_ssl")
        settings["auth_mechanisms.2"] = "PLAIN"  # for the port for the tests
    with Node(server, plugins=plugins, settings=settings) as node:
        node.add_vhost("app")
        node.evaluate(
            '[rabbit_exchange:declare({resource, <<"app">>, exchange, X}, topic, true, false, false, [], '
            '<<"tests">>) || X <- [<<"rml.call">>, <<"rml.presence">>]], ok'
        )
        for actor in ("alice", "bob"):
            grant, user = grant_of(actor), f"app.{actor}"
            node.add_user(user, f"secret-of-{user}")
            node.set_permissions(user, "app", grant.configure, grant.write, grant.read)
            for topic in grant.topics:
                node.set_topic_permissions(user, "app", topic.exchange, topic.write, topic.read)
        yield Secured(node, port, certificates)


@pytest.fixture(scope="module")
def secured(broker_server: Server, certificates: Path) -> Iterator[Secured]:
    """A node that requires a client certificate, and uses it as login."""
    yield from start(broker_server, certificates, demanded=True)


@pytest.fixture(scope="module")
def encrypted(broker_server: Server, certificates: Path) -> Iterator[Secured]:
    """A node that accepts clients without a certificate."""
    yield from start(broker_server, certificates, demanded=False)


@pytest.fixture
def actors() -> Iterator[Actors]:
    actors = Actors()
    yield actors
    actors.stop()


class Echo(Role):
    @Service(expand=True)
    def who(self, caller: RoleInstanceID) -> str:
        return str(caller)


ECHO = {"echo": ["bob/echo"]}


def test_the_ends_of_all_certificates_are_known(secured: Secured, actors: Actors) -> None:
    url, end = secured.url(cert="app.bob"), pytest.approx(time.time() + 365 * 86400, abs=86400)
    holders = [f"broker localhost:{secured.port}", f"authority {secured.certificates}/ca.pem", "user app.bob"]
    ends = [end, pytest.approx(time.time() + 31 * 365 * 86400, abs=86400), end]
    assert certificate_ends(BrokerURL.parse(url, "bob")) == dict(zip(holders, ends, strict=True))
    assert actors.start("bob", broker=url).report()["certificate_ends_at"] == end


def test_two_actors_need_no_password_with_certificates(secured: Secured, actors: Actors) -> None:
    asking = Role()
    actors.start("bob", {"echo": Echo()}, broker=secured.url(cert="app.bob"))
    alice = actors.start(
        "alice", {"asking": asking}, relationships=ECHO, broker=secured.url(cert="app.{actor}")
    )
    assert asking.call("echo", "who") == "alice/asking"
    assert {row["user"] for row in secured.node.list_connections()} == {"app.alice", "app.bob"}
    assert alice._mailbox.transport._validator._identity == "app"


def test_a_password_over_tls_is_enough_if_no_certificate_is_required(
    encrypted: Secured, actors: Actors
) -> None:
    asking = Role()
    for name, roles in (("bob", {"echo": Echo()}), ("alice", {"asking": asking})):
        url = encrypted.url("{actor}", login=f"secret-of-app.{name}")
        actors.start(name, roles, relationships=ECHO, broker=url)
    assert asking.call("echo", "who") == "alice/asking"


def test_the_javascript_actor_logs_in_by_certificate_or_password_and_verifies_the_broker(
    secured: Secured, encrypted: Secured, actors: Actors, tmp_path: Path
) -> None:
    passwords = tmp_path / "passwords"
    passwords.write_text("app.alice:secret-of-app.alice\napp.bob:secret-of-app.bob\n", encoding="utf-8")
    with_password = f"{encrypted.url('{actor}')}&password_file={passwords}&identity=required"
    for url in (secured.url(cert="app.{actor}"), with_password):
        asking = Role()
        actors.start("alice", {"asking": asking}, relationships={"worker": ["bob/worker"]}, broker=url)
        with NodeProgram.start_worker("bob", url) as bob:
            bob.line_with("ready")
            assert asking.call("worker", "echo")["caller"] == "alice/asking"
            bob.terminate()
            assert bob.end() == 0
    wrong_name = f"{secured.url(cert='app.bob')}&server_name=other.example"
    for url in (secured.url(cert="app.bob", ca="foreign/ca.pem"), wrong_name):
        with NodeProgram.start_worker("bob", url) as bob:
            assert bob.end() == 1
        assert "certificate" in bob.text


def test_actors_work_through_a_proxy_that_reads_nothing_and_cuts_its_tunnels(
    encrypted: Secured, actors: Actors
) -> None:
    asking = Role()
    with serving(TunnelProxy({f"localhost:{encrypted.port}": encrypted.port})) as proxy:
        actors.start("bob", {"echo": Echo()}, broker=encrypted.url("{actor}", login="secret-of-app.bob"))
        url = encrypted.url("{actor}", login="secret-of-app.alice") + f"&proxy=http://{proxy.address}"
        alice = actors.start("alice", {"asking": asking}, relationships=ECHO, broker=url)
        assert asking.call("echo", "who") == "alice/asking"
        before = len(proxy.tunnels)
        proxy.cut_tunnels()
        wait_until(lambda: len(proxy.tunnels) >= 2 * before and alice.is_connected())
        assert asking.call("echo", "who") == "alice/asking"
        actors.stop()
    assert proxy.relayed
    assert b"alice" not in proxy.relayed


def test_doctor_follows_an_invitation_through_a_proxy(
    encrypted: Secured, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    file = tmp_path / "alice.invitation"
    routes = {f"localhost:{encrypted.port}": encrypted.port}
    with serving(TunnelProxy(routes, "nora:p@ss")) as proxy:
        keys = {
            "broker": f"amqps://alice@localhost:{encrypted.port}/app",
            "password": "secret-of-app.alice",
            "authority": (encrypted.certificates / "ca.pem").read_text(),
            "proxy": f"http://nora:p%40ss@{proxy.address}",
        }
        for change, code, last in (
            ({}, 1, "hub: the hub is offline"),
            ({"password": "wrong"}, 3, "the password is wrong"),
            ({"broker": keys["broker"] + "?server_name=other"}, 3, "is for another host"),
        ):
            file.write_text(yaml.safe_dump(keys | change))
            assert main(["doctor", str(file)]) == code
            assert last in capsys.readouterr().out.partition("opens a tunnel")[2]


def refusal(url: str) -> str:
    with pytest.raises(MsgConnectionError) as raised:
        Actors().start("alice", broker=url)
    return str(raised.value)


def test_an_authority_that_did_not_sign_the_broker_is_named(secured: Secured) -> None:
    said = refusal(secured.url(cert="app.alice", ca="foreign/ca.pem"))
    assert "the broker's certificate" in said
    assert "Check cafile=" in said


def test_the_authorities_of_the_system_are_not_enough(secured: Secured) -> None:
    assert "cafile=(default of the system)" in refusal(secured.url(cert="app.alice", ca=""))


def test_a_broker_whose_certificate_has_another_name(secured: Secured, actors: Actors) -> None:
    url = secured.url(host="127.0.0.1", cert="app.alice")
    assert "is for another host" in refusal(url)
    actors.start("alice", broker=url + "&server_name=localhost")


def test_a_missing_certificate(secured: Secured) -> None:
    said = refusal(secured.url("app.alice", login="secret-of-app.alice"))
    assert "add certfile and keyfile" in said
    assert "secret" not in said


def test_a_certificate_of_another_authority(secured: Secured) -> None:
    said = refusal(secured.url(cert="foreign/app.alice"))
    assert "does not trust the CA that signed the URL's certfile" in said


def test_a_certificate_of_an_unknown_user(secured: Secured) -> None:
    assert "needs a user named 'nobody'" in refusal(secured.url("nobody", cert="nobody"))


def test_a_wrong_password_over_tls(secured: Secured) -> None:
    assert "password is wrong" in refusal(secured.url("app.alice", login="wrong", cert="app.alice"))


def test_tls_to_a_port_without_it(secured: Secured) -> None:
    plain = secured.url(cert="app.alice").replace(str(secured.port), str(secured.node.port))
    assert "does not use TLS" in refusal(plain)


def test_no_tls_to_a_port_with_it(secured: Secured) -> None:
    assert "try amqps://" in refusal(f"amqp://alice:x@localhost:{secured.port}/app")


def test_a_login_by_certificate_to_a_broker_without_this_feature(encrypted: Secured) -> None:
    assert "rabbitmq_auth_mechanism_ssl" in refusal(encrypted.url(cert="app.alice"))


def test_missing_files_are_named(secured: Secured) -> None:
    with pytest.raises(ValueError, match=r"certfile=.*/none.pem"):
        Actors().start("alice", broker=secured.url(cert="none"))


def test_a_certificate_is_not_valid_for_another_actor(secured: Secured) -> None:
    # The broker uses the common name as user, so with alice's certificate, the user of "bob" is alice.
    with pytest.raises(MsgConnectionError, match="bob"):
        Actors().start("bob", broker=secured.url("app.bob", cert="app.alice"))
