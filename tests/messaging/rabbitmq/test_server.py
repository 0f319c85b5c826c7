"""The folder of an installed RabbitMQ, and the commands for its programs."""

from __future__ import annotations

from pathlib import Path

import pytest

from roleml.messaging.rabbitmq.private.server import Server


def install(programs: Path) -> None:
    programs.mkdir(parents=True)
    (programs / "rabbitmq-server").touch()


@pytest.mark.parametrize(("name", "version"), [("rabbitmq_server-4.3.6", (4, 3, 6)), ("unpacked", (0,))])
def test_an_unpacked_release_runs_in_place(name: str, version: tuple[int, ...], tmp_path: Path) -> None:
    programs = tmp_path.resolve() / name / "sbin"
    install(programs)
    server = Server.at(programs.parent)
    assert (server.version, server.origin, server.scratch) == (version, str(programs), None)
    assert server.command("rabbitmqctl", "status") == [str(programs / "rabbitmqctl"), "status"]
    assert server.inside(tmp_path) == server.outside(tmp_path) == tmp_path


@pytest.mark.posix
def test_a_root_file_system_runs_with_chroot(tmp_path: Path) -> None:
    root = tmp_path.resolve()
    install(root / "usr/lib/rabbitmq/bin")
    (root / "usr/lib/rabbitmq/lib/rabbitmq_server-3.10.8").mkdir(parents=True)
    server = Server.at(root)
    assert (server.version, server.origin, server.scratch) == ((3, 10, 8), str(root), root / "tmp")
    assert server.command("rabbitmqctl") == ["chroot", str(root), "/usr/lib/rabbitmq/bin/rabbitmqctl"]
    assert (server.inside(root / "tmp"), server.outside(Path("/tmp"))) == (Path("/tmp"), root / "tmp")
