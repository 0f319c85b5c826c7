"""The compose files, the image and the passwords, checked without a container engine."""

from __future__ import annotations

import os
import re
import subprocess
import sys
import time
from pathlib import Path

import jsonschema
import pytest
import yaml

from roleml.cli.main import parser
from roleml.cli.run import LAST_STEPS_S
from roleml.core.executions import STOP_TIMEOUT_S
from tests.compose.stack import FILES, ROOT, SCHEMA, VARIABLE, load, services, with_cluster

SECRET = re.compile("PASS|COOKIE")


@pytest.fixture
def written(tmp_path: Path) -> dict[str, str]:
    """The variables written by make-env.sh."""
    return make_env(tmp_path)


def make_env(folder: Path) -> dict[str, str]:
    subprocess.run([str(ROOT / "brokers/make-env.sh")], cwd=folder, check=True, capture_output=True)
    lines = (folder / ".env").read_text(encoding="utf-8").splitlines()
    return dict(line.split("=", 1) for line in lines)


@pytest.mark.parametrize("file", FILES, ids=lambda file: file.name)
def test_the_files_match_the_compose_specification(file: Path) -> None:
    jsonschema.Draft201909Validator(SCHEMA).validate(load(file))


@pytest.mark.parametrize("stack", [services(), with_cluster()], ids=["one broker", "cluster"])
def test_services_wait_for_conditions_that_can_come_true(stack: dict[str, dict]) -> None:
    for name, service in stack.items():
        for other, how in service.get("depends_on", {}).items():
            if how["condition"] == "service_healthy":
                assert "healthcheck" in stack[other], f"{name} waits for the health of {other}"
            else:
                assert how["condition"] == "service_completed_successfully"
                assert stack[other]["restart"] == "no", f"{name} waits for the end of {other}, which restarts"


def test_permanent_services_have_a_health_check_and_restart() -> None:
    stack = with_cluster()
    once = {name for name, service in stack.items() if service["restart"] == "no"}
    assert once == {"setup", "conductor", "invite", "device"}
    for name in stack.keys() - once:
        assert stack[name]["restart"] == "unless-stopped"
        assert stack[name]["healthcheck"]["test"][0] == "CMD"


def test_the_files_contain_no_passwords_and_one_command_creates_them_all(written: dict[str, str]) -> None:
    for file in FILES:
        for name, service in services(file).items():
            for key, value in service.get("environment", {}).items():
                if SECRET.search(key):
                    found = VARIABLE.fullmatch(value)
                    assert found, f"{key} of {name} has a fixed value"
                    assert found[3] == "run brokers/make-env.sh first"
        used = {match[1] for match in VARIABLE.finditer(file.read_text(encoding="utf-8"))}
        assert used <= set(written)


def test_passwords_are_random_kept_and_private(tmp_path: Path) -> None:
    (tmp_path / "other").mkdir()
    first, again, other = make_env(tmp_path), make_env(tmp_path), make_env(tmp_path / "other")
    assert first == again
    assert first["ROLEML_BROKER_PASSWORD"] != other["ROLEML_BROKER_PASSWORD"] != other["ROLEML_ERLANG_COOKIE"]
    assert len(first["ROLEML_BROKER_PASSWORD"]) == 48
    assert (tmp_path / ".env").stat().st_mode & 0o077 == 0
    assert int(first["ROLEML_UID"]) == (tmp_path / "results").stat().st_uid != 0


def test_docker_waits_until_a_stopping_actor_has_saved_its_elements() -> None:
    actors = [service for service in with_cluster().values() if service["image"] == "roleml"]
    (period,) = {service["stop_grace_period"] for service in actors}
    assert int(period.removesuffix("s")) > STOP_TIMEOUT_S + LAST_STEPS_S


def test_ports_are_open_on_this_machine_only() -> None:
    ports = [port for service in with_cluster().values() for port in service.get("ports", [])]
    assert ports == ["127.0.0.1:5672:5672", "127.0.0.1:15672:15672", "127.0.0.1:8000:8000"]


def test_mounted_files_exist_and_only_the_results_are_writable() -> None:
    for service in with_cluster().values():
        for volume in service.get("volumes", []):
            source, _, rest = volume.partition(":")
            if not rest:  # an anonymous volume has the image's permissions, and everybody may write there
                assert source == "/var/tmp"
            elif not source.startswith("."):
                assert source in load(FILES[0])["volumes"] | load(FILES[1])["volumes"]
            elif source == "./results":
                assert rest == "/results"
            else:
                assert (ROOT / source).exists()
                assert rest.endswith(":ro")


def test_the_commands_are_valid_and_their_files_exist() -> None:
    configs = set()
    for name in ("setup", "server", "client", "conductor"):
        options = parser().parse_args(services()[name]["command"])
        if name == "setup":
            assert (ROOT / str(options.file).lstrip("/")).is_file()
        else:
            configs.add(options.config)
            assert (ROOT / "examples/compose" / options.config).is_file()
    assert configs == {"server.yaml", "client.yaml", "conductor.yaml"}
    assert "{host}" in parser().parse_args(services()["client"]["command"]).name


@pytest.mark.skipif(sys.platform != "linux", reason="the check needs GNU find, like that of the image")
@pytest.mark.parametrize("name", ["server", "client", "hub", "north", "south", "west"])
def test_an_actor_is_healthy_only_while_its_ready_file_is_fresh(name: str, tmp_path: Path) -> None:
    service, file = services()[name], tmp_path / "ready"
    ready_file = parser().parse_args(service["command"]).ready_file
    assert ready_file.parent == Path(service["tmpfs"][0])
    check = [word.replace(str(ready_file), str(file)) for word in service["healthcheck"]["test"][1:]]

    def is_healthy() -> bool:
        return subprocess.run(check, capture_output=True, check=False).returncode == 0

    assert not is_healthy()
    file.touch()
    assert is_healthy()
    os.utime(file, (time.time() - 30,) * 2)
    assert not is_healthy()


def test_each_standing_container_has_only_its_own_login_and_data() -> None:
    stack, volumes = with_cluster(), []
    for name in ("hub", "north", "south", "west", "ui"):
        service = stack[name]
        assert not [key for key in service["environment"] if key.startswith("ROLEML_BROKER")]
        (own,) = [each.partition(":")[0] for each in service["volumes"] if each.endswith(":/home/roleml")]
        assert f"{own}:/volumes/{own.removesuffix('-data')}" in stack["invite"]["volumes"]
        volumes.append(own)
        if service["command"][0] == "join":
            options = parser().parse_args(service["command"])
            assert str(options.file) == f"{name}.invitation"
            assert f"./examples/standing/{name}:{Path(options.data).parent}:ro" in service["volumes"]
            assert (ROOT / "examples/standing" / name / Path(options.data).name).is_file()
    assert len(set(volumes)) == 5


def test_the_nodes_of_the_cluster_have_the_names_in_its_configuration() -> None:
    text = (ROOT / "brokers/cluster.conf").read_text(encoding="utf-8")
    nodes = re.findall(r"nodes\.\d = rabbit@(\w+)", text)
    stack = with_cluster()
    assert nodes == [stack[name]["hostname"] for name in ("broker", "broker2", "broker3")]
    assert stack["client"]["environment"]["ROLEML_BROKER"] == f"amqp://{','.join(nodes)}/roleml"
    cookies = {stack[name]["environment"]["RABBITMQ_ERLANG_COOKIE"] for name in nodes}
    assert len(cookies) == 1
    for name in nodes:
        mounted = " ".join(stack[name]["volumes"])
        assert all(file in mounted for file in ("rabbitmq.conf", "cluster.conf", "enabled_plugins"))


def test_a_cluster_does_not_use_the_data_of_a_single_broker() -> None:
    """With that data, the first node would run alone, and the other two without it."""
    nodes = [services(FILES[1])[name]["volumes"] for name in ("broker", "broker2", "broker3")]
    data = {volume for volumes in nodes for volume in volumes if volume.endswith(":/var/lib/rabbitmq")}
    assert len(data) == 3
    assert data.isdisjoint(services()["broker"]["volumes"])


def test_logs_have_a_limited_size() -> None:
    assert {service["logging"]["driver"] for service in with_cluster().values()} == {"local"}


def test_the_image_is_built_once_before_its_first_use() -> None:
    stack = services()
    users = {name: service for name, service in stack.items() if service["image"] == "roleml"}
    assert [name for name, service in users.items() if "build" in service] == ["setup"]
    assert {service["pull_policy"] for service in users.values()} == {"never"}
    assert list(users["server"]["depends_on"]) == ["setup"]


def test_the_image_includes_bytecode_since_containers_cannot_save_it() -> None:
    text = (ROOT / "Dockerfile").read_text(encoding="utf-8")
    assert "--no-compile" not in text
    assert "__pycache__" not in text
    assert "compileall.compile_dir(sysconfig.get_path('stdlib')" in text


def test_the_files_of_the_image_exist_and_it_has_neither_torch_nor_a_root_user() -> None:
    lines = (ROOT / "Dockerfile").read_text(encoding="utf-8").splitlines()
    sources = [word for line in lines if line.startswith("COPY ") and "--from" not in line
               for word in line.split()[1:-1]]  # fmt: skip
    ignored = (ROOT / ".dockerignore").read_text(encoding="utf-8").split()
    assert ignored.count("*") == 1
    for source in sources:
        assert (ROOT / source).exists()
        assert f"!{source}" in ignored, f"{source} is copied, but .dockerignore excludes it"
    project = (ROOT / "pyproject.toml").read_text(encoding="utf-8")
    (extras,) = [line.partition("=")[2] for line in lines if line.startswith("ARG EXTRAS=")]
    installed = " ".join(re.findall(rf"^(?:{extras.replace(',', '|')}) = (.*)$", project, re.MULTILINE))
    assert "cryptography" in installed
    assert all(name in installed for name in ("dp-accounting", "pyarrow", "openpyxl"))
    assert all(name in installed for name in ("prometheus-client", "opentelemetry-exporter-otlp"))
    assert "torch" not in installed
    assert [line for line in lines if line.startswith("USER ")][-1] == "USER roleml"
    assert 'ENTRYPOINT ["roleml"]' in lines
    assert "[project.scripts]\nroleml = " in project


def test_the_actors_of_the_stack_need_only_packages_of_the_image() -> None:
    for file in (ROOT / "examples/compose").glob("*.yaml"):
        text = file.read_text(encoding="utf-8").replace("!include", "")
        assert yaml.safe_load(text)["name"] == file.stem
        assert "torch" not in text


def test_the_command_of_the_manual_adds_torch_to_the_image_that_the_services_use() -> None:
    (extras,) = re.findall(r"ARG EXTRAS=(.*)", (ROOT / "Dockerfile").read_text(encoding="utf-8"))
    command = f"docker build -t {services()['client']['image']} --build-arg EXTRAS={extras},torch ."
    assert command in (ROOT / "docs/reference/services.md").read_text(encoding="utf-8")
