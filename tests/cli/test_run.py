from __future__ import annotations

import socket
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest

from roleml.cli.launch import Launch, Profiling, broker_chosen, read_launches
from roleml.cli.main import main
from roleml.hosting.foreground import profiled
from tests.actors import wait_until
from tests.broker.double.server import BrokerDouble
from tests.broker.fixtures import vhost_on
from tests.programs import Program, run_program, write_application

ONE = "name: one\nroles:\n  echo: application.Echo\n  asker: application.Asker\n"


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    write_application(tmp_path)
    (tmp_path / "one.yaml").write_text(ONE)
    return tmp_path


def config(folder: Path, **roles: str) -> str:
    path = folder / "actor.yaml"
    path.write_text("name: one\nroles:\n" + "".join(f"  {n}: application.{c}\n" for n, c in roles.items()))
    return str(path)


def refused(capsys: pytest.CaptureFixture[str], *arguments: str) -> str:
    assert main(["run", *arguments]) == 2
    return capsys.readouterr().err


# the end of a run


def test_with_exit_when_done_a_finished_actor_is_exit_code_0(folder: Path) -> None:
    code, text = run_program(folder, "roleml", "run", "one.yaml", "--exit-when-done")
    assert code == 0, text
    assert "asked and answered" in text
    assert "actor now stopped" in text


def test_an_actor_resumes_from_its_checkpoint_and_does_not_overwrite_it_by_accident(folder: Path) -> None:
    path = config(folder, counting="Counting")
    (folder / "elsewhere").mkdir()
    with open(path, "a") as file:
        file.write("workdir: elsewhere\nsrc: .\ncheckpoint: saved\n")
    run = ("roleml", "run", path, "--exit-when-done")
    for number in (1, 2):
        code, text = run_program(folder, *run, "--resume")
        assert (code, f"life {number}" in text) == (0, True), text
    code, text = run_program(folder, *run)
    assert code == 1
    assert f"{folder / 'elsewhere' / 'saved' / 'one.checkpoint'}: continue from it with --resume" in text
    assert "RML-R015" in text
    assert "Traceback" not in text
    code, text = run_program(folder, *run, "--checkpoint", "here")  # not in the working directory
    assert (code, "life 1" in text) == (0, True), text
    assert (folder / "here" / "one.checkpoint").exists()


def test_an_actor_keeps_running_after_run_has_returned_until_ctrl_c(folder: Path) -> None:
    with Program(folder, "roleml", "run", "one.yaml") as program:
        program.line_with("asked and answered")
        program.interrupt()
        assert program.end() == 130, program.text
    assert "role instance (echo) is TERMINATED" in program.text
    assert "actor now stopped" in program.text
    assert "Traceback" not in program.text


def test_sigterm_stops_an_actor_like_ctrl_c(folder: Path) -> None:
    with Program(folder, "roleml", "run", config(folder, patient="Patient")) as program:
        program.line_with("pid")
        program.terminate()
        assert program.end() == 143, program.text
    assert "actor now stopped" in program.text


def test_a_second_ctrl_c_ends_an_actor_that_does_not_stop(folder: Path) -> None:
    with Program(folder, "roleml", "run", config(folder, stubborn="Stubborn")) as program:
        program.line_with("pid")
        program.interrupt()
        program.line_with("SIGINT: stopping")
        program.interrupt()
        assert program.end() == 130
    assert "leaving at once" in program.text


def test_an_actor_stopped_by_its_own_role_is_exit_code_0(folder: Path) -> None:
    code, text = run_program(folder, "roleml", "run", config(folder, quitter="Quitter"))
    assert code == 0, text
    assert text.rstrip().endswith("actor now stopped")


def test_with_exit_when_done_a_failed_run_is_exit_code_1(folder: Path) -> None:
    code, text = run_program(folder, "roleml", "run", config(folder, bad="Failing"), "--exit-when-done")
    assert code == 1
    assert "roleml run: error: run() of role bad failed: ValueError: the disk is full" in text


def test_a_role_that_cannot_be_built_is_exit_code_1_with_the_reason(folder: Path) -> None:
    code, text = run_program(folder, "roleml", "run", config(folder, bad="Unbuildable"))
    assert code == 1
    assert "there is no sensor" in text


def test_waiting_for_an_actor_without_runnable_roles_is_refused(folder: Path) -> None:
    code, text = run_program(folder, "roleml", "run", config(folder, echo="Echo"), "--exit-when-done")
    assert code == 2
    assert "actor one has no Runnable role" in text


def test_an_unreachable_broker_is_exit_code_3(folder: Path) -> None:
    code, text = run_program(folder, "roleml", "run", "one.yaml", "--broker", "amqp://127.0.0.1:9")
    assert code == 3
    assert "roleml run: error: cannot connect to amqp://" in text
    assert "Traceback" not in text


# errors in the input


def test_all_errors_in_the_configuration_are_reported_with_their_place(
    folder: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    path = folder / "wrong.yaml"
    path.write_text("name: one\nbrokr: x\nroles:\n  echo: {}\n")
    error = refused(capsys, str(path))
    assert f"{path}:2:1: brokr: unknown key" in error
    assert f"{path}:4:3: roles.echo: " in error


def test_a_missing_class_is_an_error_in_the_configuration(folder: Path) -> None:
    code, text = run_program(folder, "roleml", "run", config(folder, echo="Ecco"))
    assert code == 2
    assert "actor.yaml:3:9: roles.echo: " in text
    assert "did you mean 'Echo'" in text


@pytest.mark.parametrize(
    ("content", "said"),
    [
        ("- name: one\n", "a configuration is a mapping"),
        ("name: [one\n", "file.yaml:2:1: "),
        ("profiles: one\n", "file.yaml:1:1: profiles: expected a list of actor configurations"),
        ("profiles: []\n", "profiles: expected a list of actor configurations"),
        ("profiles: [one]\n", "file.yaml:1:12: profiles[0]: a configuration is a mapping"),
    ],
)
def test_a_file_without_a_configuration_is_refused(
    folder: Path, capsys: pytest.CaptureFixture[str], content: str, said: str
) -> None:
    (folder / "file.yaml").write_text(content)
    told = refused(capsys, str(folder / "file.yaml"))
    assert said in told
    assert "roleml explain RML-C" in told


def test_a_warning_says_how_to_run_a_whole_run_configuration(
    folder: Path, caplog: pytest.LogCaptureFixture
) -> None:
    (folder / "run.yaml").write_text("profiles: [{name: one}]\nexperiment: {seed: 1}\nroles: {one: {}}\n")
    assert [launch.name for launch in read_launches(folder / "run.yaml")] == ["one"]
    (record,) = caplog.records
    assert "run.yaml:3:1: 'roles' has no effect here, as there is no Conductor" in record.getMessage()
    assert "run the whole configuration with 'roleml simulate'" in record.getMessage()


def test_a_missing_file_and_a_folder_are_refused(folder: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert "none.yaml: No such file" in refused(capsys, str(folder / "none.yaml"))
    assert "is a folder" in refused(capsys, str(folder))


def test_the_option_for_containers_is_not_available_yet(
    folder: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert "--containerize is not available yet" in refused(capsys, "one.yaml", "--containerize")


def test_a_broker_url_with_an_unknown_scheme_is_refused(
    folder: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    with pytest.raises(SystemExit) as raised:
        main(["run", "one.yaml", "--broker", "smtp://x"])
    assert raised.value.code == 2
    assert (
        "argument --broker: 'smtp://x' is not the URL of a broker; it begins with amqp://"
        in capsys.readouterr().err
    )


# options for the actor, its folders and its broker


def test_one_of_several_actors_in_a_file_is_chosen_by_name(
    folder: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    many = folder / "many.yaml"
    many.write_text("profiles:\n- name: host\n- name: client\n  roles: {quitter: application.Quitter}\n")
    assert "2 actors (host, client): choose one with --actor NAME" in refused(capsys, str(many))
    assert "did you mean 'client'" in refused(capsys, str(many), "--actor", "clent")
    code, text = run_program(folder, "roleml", "run", "many.yaml", "-a", "client")
    assert code == 0, text


def test_an_error_in_a_file_of_several_actors_has_its_place(
    folder: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    many = folder / "many.yaml"
    many.write_text("profiles:\n- name: host\n- name: client\n  seed: much\n")
    assert f"{many}:4:9: seed: " in refused(capsys, str(many), "-a", "client")


def test_options_for_the_working_and_source_folders_replace_the_configured_ones(
    folder: Path, tmp_path_factory: pytest.TempPathFactory
) -> None:
    elsewhere = tmp_path_factory.mktemp("elsewhere")
    config(folder, quitter="Quitter")
    with (folder / "actor.yaml").open("a") as file:
        file.write("workdir: /nowhere\nsrc: /nowhere\n")
    code, text = run_program(
        elsewhere, "roleml", "run", str(folder / "actor.yaml"), "-w", ".", "-s", str(folder)
    )
    assert code == 0, text
    assert f"in {elsewhere}" in text


def test_the_broker_comes_from_the_command_line_the_environment_or_the_file_in_this_order(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    launch = Launch({"name": "one", "broker": "embedded://file"})
    assert launch.builder().broker_url() == "embedded://file"
    monkeypatch.setenv("ROLEML_BROKER", "embedded://environment")
    assert launch.builder().broker_url() == "embedded://environment"
    with broker_chosen("embedded://argument"):
        assert launch.builder().broker_url() == "embedded://argument"
    assert launch.builder().broker_url() == "embedded://environment"


def test_the_common_configuration_has_priority_and_errors_name_its_file(folder: Path) -> None:
    (folder / "many.yaml").write_text("profiles:\n- {name: host, seed: 1}\n- {name: client, debug: true}\n")
    (folder / "common.yaml").write_text("debug: false\nseed: much\n")
    launches = read_launches(folder / "many.yaml", folder / "common.yaml")
    assert [launch.config["debug"] for launch in launches] == [False, False]
    for launch in launches:
        with pytest.raises(ValueError, match=r"common\.yaml:2:7: seed: "):
            launch.builder()


# profiling


def test_profiling_without_viztracer_says_how_to_install_it(
    folder: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(sys.modules, "viztracer", None)
    with (
        pytest.raises(ModuleNotFoundError, match=r"pip install 'roleml\[profiling\]'"),
        profiled("x", Profiling(folder)),
    ):
        pass
    monkeypatch.setattr("roleml.hosting.foreground.find_spec", lambda _: None)
    assert "pip install 'roleml[profiling]'" in refused(capsys, str(folder / "one.yaml"), "-p")


def test_profiling_writes_one_file_per_actor(folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    calls: list[object] = []

    class VizTracer:
        def __init__(self, tracer_entries: int, verbose: int) -> None:
            calls.append(tracer_entries)

        def start(self) -> None:
            calls.append("start")

        def stop(self) -> None:
            calls.append("stop")

        def save(self, path: str) -> None:
            calls.append(path)

    monkeypatch.setitem(sys.modules, "viztracer", SimpleNamespace(VizTracer=VizTracer))
    with profiled("one", Profiling(folder / "traces", 17)):
        calls.append("run")
    assert calls == [17, "start", "run", "stop", str(folder / "traces" / "profiler-one.json")]
    assert (folder / "traces").is_dir()


# options for service managers


def test_a_file_is_created_when_the_actor_is_ready(folder: Path) -> None:
    ready = folder / "ready"
    ready.touch()  # left by an earlier process
    patient = config(folder, patient="Patient")
    with Program(folder, "roleml", "run", patient, "--ready-file", str(ready)) as program:
        program.line_with("role instance (patient) is READY")
        wait_until(ready.exists, 20.0)
        program.terminate()
        assert program.end() == 143, program.text
    assert not ready.exists()


def test_the_ready_file_is_removed_when_run_fails(folder: Path) -> None:
    (folder / "late.py").write_text(
        "import os, time, roleml.essentials as rml\n"
        "class Failing(rml.Role, rml.Runnable):\n"
        "    def run(self):\n"
        "        while not os.path.exists('ready'):\n"
        "            time.sleep(0.01)\n"
        "        raise ValueError('no data')\n"
    )
    (folder / "a.yaml").write_text("{name: a, roles: {job: late.Failing}}")
    with Program(folder, "roleml", "run", "a.yaml", "--ready-file", "ready") as program:
        program.line_with("run() of a/job failed")
        wait_until(lambda: not (folder / "ready").exists(), 60.0)
        program.terminate()
        assert program.end() == 143, program.text


@pytest.mark.one_try("reconnection")
def test_the_ready_file_exists_only_while_the_actor_is_connected(
    folder: Path, broker_double: BrokerDouble
) -> None:
    (folder / "work").mkdir()
    (folder / "a.yaml").write_text("{name: a, workdir: work}")
    ready, command = folder / "work" / "ready", ("roleml", "run", "a.yaml", "--ready-file", "ready")
    with (
        vhost_on(broker_double) as vhost,
        Program(folder, *command, "--broker", broker_double.url(vhost=vhost)),
    ):
        wait_until(ready.exists, 60.0)
        broker_double.delete_vhost(vhost)
        wait_until(lambda: not ready.exists(), 60.0)
        broker_double.add_vhost(vhost)
        wait_until(ready.exists, 60.0)


def test_a_start_without_a_broker_removes_the_last_ready_file(
    folder: Path, broker_double: BrokerDouble
) -> None:
    (folder / "ready").touch()
    command = ("roleml", "run", "one.yaml", "--ready-file", "ready")
    code, text = run_program(folder, *command, "--broker", broker_double.url(vhost="missing"))
    assert code == 3, text
    assert not (folder / "ready").exists()


def test_an_actor_can_have_the_name_of_its_machine(folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(socket, "gethostname", lambda: "edge_7.lab.example")
    names: list[str] = []
    monkeypatch.setattr("roleml.cli.run.run_launch", lambda launch, **_: names.append(launch.name))
    for name in ("client-{host}", "alone"):
        assert main(["run", str(folder / "one.yaml"), "--name", name]) == 0
    assert names == ["client-edge_7-lab-example", "alone"]


# a script of commands


@pytest.mark.parametrize(
    ("script", "code", "printed"),
    [
        ("call asked/echo echo text=first\n", 0, "first"),
        ("call asked/echo fail\ncall asked/echo echo text=later\n", 1, "HandlerError"),
        ("cal\ncall asked/echo echo text=later\n", 1, "unknown command 'cal'"),
    ],
)
def test_a_script_of_the_conductor_ends_at_its_first_failure(
    folder: Path, script: str, code: int, printed: str
) -> None:
    (folder / "scripted.py").write_text(
        "import roleml.essentials as rml\n\n\nclass Echo(rml.Role):\n"
        "    @rml.Task(expand=True)\n    def echo(self, _, text):\n        return text\n\n"
        "    @rml.Task(expand=True)\n    def fail(self, _):\n        raise ValueError('no')\n"
    )
    (folder / "asked.yaml").write_text(
        "name: asked\nroles: {echo: scripted.Echo, conductor: roleml.library.conductor.Conductor}\n"
    )
    with Program(folder, "roleml", "run", "asked.yaml") as program:
        program.write(script)
        program.close_input()
        assert program.end() == code, program.text
    assert printed in program.text
    assert "later" not in program.text
