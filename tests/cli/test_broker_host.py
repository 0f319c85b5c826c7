"""`roleml broker up --host`: its certificates, its sockets as other machines see them, and its service."""

from __future__ import annotations

import argparse
import json
import os
import re
import signal
import ssl
import subprocess
import sys
import threading
import time
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import pytest

from roleml.cli.broker.hosted import parse_host
from roleml.cli.main import main
from roleml.messaging.exceptions import MsgConnectionError
from roleml.messaging.rabbitmq.admin.management import ManagementAPI
from roleml.messaging.rabbitmq.private.authority import issue_certificate
from roleml.messaging.rabbitmq.private.broker import PrivateBroker
from roleml.messaging.rabbitmq.private.endpoint import Endpoint
from roleml.shared.usage import CommandError
from tests.namespaces import HUB_NAME, Network


@pytest.mark.parametrize(
    ("host", "check"),
    [
        ("Hub.Example.org.", "-verify_hostname hub.example.org"),
        ("bücher.example", "-verify_hostname xn--bcher-kva.example"),
        ("192.0.2.1", "-verify_ip 192.0.2.1"),
        ("[2001:db8::1]", "-verify_ip 2001:db8::1"),
    ],
)
def test_openssl_accepts_a_renewed_certificate_with_the_first_authority(
    tmp_path: Path, host: str, check: str
) -> None:
    issue_certificate(tmp_path, ["old.example"])
    (tmp_path / "first.pem").write_bytes((tmp_path / "ca.pem").read_bytes())
    issue_certificate(tmp_path, [parse_host(host)])
    for days, words in {-0.5: "server.pem", 700: f"{check} server.pem", 10_000: "ca.pem"}.items():
        command = f"openssl verify -x509_strict -CAfile first.pem -attime {time.time() + days * 86400:.0f}"
        subprocess.run(f"{command} {words}".split(), cwd=tmp_path, check=True)
    assert [file.stat().st_mode & 0o077 for file in tmp_path.glob("*.key")] == [0, 0]


@pytest.mark.parametrize("name", ["ca.pem", "ca.key"])
def test_a_lost_authority_is_not_replaced_silently(tmp_path: Path, name: str) -> None:
    issue_certificate(tmp_path, [HUB_NAME])
    (tmp_path / name).unlink()
    with pytest.raises(CommandError, match="restore it from a backup"):
        issue_certificate(tmp_path, [HUB_NAME])


@pytest.mark.parametrize(
    "host", ["", "0.0.0.0", "hub:5671", "amqps://hub", "a b", "*.example", "192.0.2.300"]
)
def test_a_host_that_nobody_could_reach_is_refused(host: str) -> None:
    with pytest.raises(argparse.ArgumentTypeError):
        parse_host(host)


@pytest.mark.parametrize(
    ("words", "error"),
    [
        ("broker up --host a --nodes 2", "are for a private broker"),
        ("broker up --host a --shell", "are for a private broker"),
        ("broker up --host a --port 60000", "too high"),
        ("broker up --host a --folder private", "has a private broker"),
        ("broker up --folder public", "add --host a"),
        ("broker up --systemd", "add --host"),
        ("broker down --host b --folder public --delete", "is for a, not b"),
        ("hub init study --sites north --users alice", "roleml broker up --host NAME"),
        ("hub init study --sites north --users alice --broker public", "is not running; start it"),
    ],
)
def test_a_command_that_does_not_fit_its_broker_is_refused(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
    words: str,
    error: str,
) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path))
    for name in ("private", "public"):
        PrivateBroker(tmp_path / name).password()
    Endpoint(["a"], 5671).write(tmp_path / "public")
    assert main(words.split()) == 2
    assert error in " ".join(capsys.readouterr().err.split())


def test_a_refused_certificate_is_not_blamed_on_the_plugin(tmp_path: Path) -> None:
    issue_certificate(tmp_path, ["127.0.0.1"])
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(tmp_path / "server.pem", tmp_path / "server.key")
    with HTTPServer(("127.0.0.1", 0), BaseHTTPRequestHandler) as server:
        server.socket = context.wrap_socket(server.socket, server_side=True)
        thread = threading.Thread(target=server.handle_request)
        thread.start()
        with pytest.raises(MsgConnectionError, match=r"certificate is refused.*cafile") as refusal:
            ManagementAPI(f"https://127.0.0.1:{server.server_port}").get("users")
        thread.join()
    assert "plugin" not in str(refusal.value)


@pytest.mark.broker
@pytest.mark.cold_starts
@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has network namespaces")
def test_other_machines_reach_only_amqp_over_tls_and_not_as_the_administrator(tmp_path: Path) -> None:
    with Network(tmp_path) as network:
        hub = network.add_hub()
        site = network.add_site("site")
        private = hub.start("roleml broker up --management")
        unit = hub.run(f"roleml broker up --host {HUB_NAME} --systemd")
        service = hub.start(re.findall("ExecStart=(.*)", unit)[0], subprocess.PIPE)
        assert f"amqps://{HUB_NAME}:5671" in service.stdout.readline()
        assert private.wait() == 0
        sockets = hub.listening_sockets()
        # Each has AMQP, management, distribution and epmd. A helper of the start may still listen, too.
        assert len({port for _, port in sockets}) >= 8
        assert {port for address, port in sockets if address not in ("127.0.0.1", "[::1]")} == {5671}

        hub.run("roleml broker down --delete")
        broker = json.loads(hub.run(f"roleml broker up --host {HUB_NAME} --json"))
        assert "messages:" in hub.run(f"roleml doctor --broker '{broker['url']}'")
        from_outside = broker["url"].replace("127.0.0.1", HUB_NAME)
        assert "password is wrong" in site.run(f"roleml doctor --broker '{from_outside}'", code=3)

        # Behind NAT, the hub's machine cannot reach its own public address.
        hub.run("roleml broker up --host 198.51.100.1")
        assert "the hub uses 127.0.0.1" in hub.run("roleml hub init study --sites north --users alice")
        assert "messages:" in hub.run("roleml doctor study/hub.yaml", code=1)
        assert "@198.51.100.1:5671/" in (hub.home / "study/north.invitation").read_text()
        forgotten = "env ROLEML_BROKER=amqp://127.0.0.1 roleml hub init study --sites west"
        assert "unset it" in " ".join(hub.run(forgotten, code=2).split())

        os.kill(broker["pids"][0], signal.SIGKILL)
        assert service.wait() == 1  # so systemd starts it again
        assert hub.listening_sockets() == []
