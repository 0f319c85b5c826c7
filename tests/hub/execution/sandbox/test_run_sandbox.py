"""The files, variables and signals of a process in a real sandbox, without a whole run."""

from __future__ import annotations

import contextlib
import json
import os
import signal
import socket
import ssl
import subprocess
import sys
import threading
from pathlib import Path

import pytest

from roleml.hub.at_user.packing import read_submission
from roleml.hub.common.messages import Assignment
from roleml.hub.execution.job import DECLARED, SUBMISSION, Job
from roleml.hub.execution.sandbox import file_view, software
from roleml.hub.execution.sandbox.bubblewrap import START_FOLDER, confined_pid
from roleml.hub.execution.sandbox.run_sandbox import RunSandbox, reclaim_part
from roleml.hub.site_rules.budget import Charge, Ledger
from roleml.hub.site_rules.settings import DeviceSettings, read_settings
from roleml.messaging.rabbitmq.url import BrokerURL
from roleml.runs.folder import SITE_RECORD
from tests.hub.sites import network_run
from tests.hub.world import write
from tests.programs import ROOT

pytestmark = [pytest.mark.slow, pytest.mark.extra, pytest.mark.cold_starts, pytest.mark.one_try("privacy")]

#: waits for a line, and then prints the files below a folder that it can read
LIST_FILES = """
import json, os, sys
print("ready", flush=True)
input()
paths = [os.path.join(folder, name) for folder, _, names in os.walk(sys.argv[1]) for name in names]
print(json.dumps(sorted(os.path.relpath(each, sys.argv[1]) for each in paths if os.access(each, os.R_OK))))
"""


class Site:
    """The files of a site, and the sandbox for a run on its data set `patients`."""

    def __init__(self, folder):
        self.folder = folder
        self.file = folder / "north.yaml"
        self.own = folder / "roleml-north"
        self.part = self.own / "parts" / "token"
        self.keys = {"name": "north", "folder": str(self.own), "data": "patients.csv", "sandbox": True}
        self.study = network_run(updates=None)
        self.broker = "amqp://broker.test"
        self.create("patients.csv")

    def create(self, *names):
        for name in names:
            (self.folder / name).parent.mkdir(parents=True, exist_ok=True)
            (self.folder / name).write_text("")

    @contextlib.contextmanager
    def start(self, code, *arguments):
        packed = read_submission(write(self.folder.parent / "study.yaml", self.study)).pack()
        settings = read_settings(DeviceSettings, write(self.file, self.keys))
        job = Job(Assignment(1, "alice", "token", {"north": "north"}), settings, str(self.own / "runs" / "1"))
        for folder in (self.part, Path(job.results)):
            folder.mkdir(parents=True, exist_ok=True)
        job.write(self.part)
        (self.part / SUBMISSION).write_bytes(packed)
        self.sandbox = RunSandbox(job, self.part, [str(self.file)])
        with contextlib.ExitStack() as resources:
            words = [sys.executable, "-c", code, *map(str, arguments)]
            command = self.sandbox.prepare(words, packed, BrokerURL.parse(self.broker), resources)
            process = subprocess.Popen(
                command.words,
                env=self.sandbox.environment,
                cwd=START_FOLDER,
                pass_fds=command.descriptors,
                start_new_session=True,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                text=True,
            )
        with process:
            yield process

    def run(self, code, *arguments):
        """Run code in the sandbox, and return its last line of output as JSON."""
        with self.start(code, *arguments) as process:
            output = process.communicate("\n")[0]
        assert process.returncode == 0
        return json.loads(output.splitlines()[-1])

    def readable(self, folder="."):
        names = self.run(LIST_FILES, self.folder / folder)
        return [name for name in names if not name.startswith("roleml-north/")]


@pytest.fixture
def site(tmp_path):
    return Site(tmp_path / "site")


def test_a_folder_of_data_lacks_the_site_s_own_files_even_after_the_owner_edits_them(site, caplog):
    site.create("images/a.png", "images/other.csv", "north.yaml~", ".north.yaml.swp", "south.invitation")
    site.create(
        f"roleml-south/{SITE_RECORD}", f"roleml-north/{SITE_RECORD}", "roleml-north/runs/2/errors.log"
    )
    (site.folder / "shortcut").symlink_to("north.yaml")
    site.keys["data"] = {"patients": ".", "other": "images/other.csv"}
    with site.start(LIST_FILES, site.folder) as process:
        assert process.stdout.readline() == "ready\n"
        write(site.file, site.keys)
        names = json.loads(process.communicate("\n")[0])
    own = ["parts/token/job.json", "parts/token/submission", "scores/run-1.json"]
    assert names == ["images/a.png", "patients.csv", *(f"roleml-north/{name}" for name in own)]
    assert f"sandbox: {{read: [{site.folder}/images/other.csv]}}" in caplog.text


def test_a_data_set_within_another_one_does_not_open_that_one(site):
    site.create("all/patients/a.png", "all/b.png")
    site.keys["data"] = {"all": "all", "patients": "all/patients"}
    assert site.readable() == ["all/patients/a.png"]


def test_read_adds_another_data_set_but_never_the_invitation(site):
    site.create("other.csv", "third.csv", "notes.txt")
    site.keys["data"] = {name: f"{name}.csv" for name in ("patients", "other", "third")}
    site.keys["sandbox"] = {"read": [".", "other.csv", "north.yaml"]}
    assert site.readable() == ["notes.txt", "other.csv", "patients.csv"]


def test_data_are_found_through_links_and_parent_folders(site):
    site.create("disk/2024/rows.csv", "disk/2024/other.csv", "study/notes.txt")
    (site.folder / "mounted").symlink_to(site.folder / "disk")
    (site.folder / "disk/current").symlink_to("2024")
    site.keys["data"] = "study/../mounted/current/rows.csv"
    code = "import json, os, sys; print(json.dumps(os.listdir(sys.argv[1])))"
    assert site.run(code, site.folder / "study/../mounted/current") == ["rows.csv"]


def test_a_rule_for_columns_holds_for_data_that_another_name_reaches_through_a_link(site):
    """The rule `columns` resolves the path of each data set in the run's process."""
    site.create("disk/rows.csv", "disk/other.csv")
    (site.folder / "mounted").symlink_to("disk")
    site.keys["data"] = {"patients": "disk/rows.csv", "all": "mounted"}
    code = "import json, os, sys; print(json.dumps([os.path.realpath(sys.argv[1]), os.listdir(sys.argv[1])]))"
    assert site.run(code, site.folder / "mounted") == [str(site.folder / "disk"), ["rows.csv"]]


def test_a_folder_of_code_shows_only_its_modules(site):
    site.create(
        "app/__init__.py", "app/table.json", "app/other.csv", "tool.py", "notes.txt", "keys/alice.key"
    )
    site.create("lib/pip.conf", "lib/libfast.so.1", "cuda/libgpu.so", "cuda/notes.txt")
    site.keys["data"] = {"patients": "patients.csv", "other": "app/other.csv"}
    site.keys["environment"] = {"PYTHONPATH": str(site.folder), "LD_LIBRARY_PATH": f"{site.folder}/cuda:"}
    assert site.readable() == [
        "app/__init__.py",
        "app/table.json",
        "cuda/libgpu.so",
        "patients.csv",
        "tool.py",
    ]


def test_a_shared_folder_of_keys_shows_only_the_site_s_own(site):
    site.create("keys/north.key", "keys/south.key", "keys/alice.key")
    (site.folder / "keys/public.txt").write_text(f"north:{'0' * 64}\nsouth:{'1' * 64}\n")
    site.keys["environment"] = {"ROLEML_KEYS": str(site.folder / "keys")}
    assert site.readable("keys") == ["north.key", "public.txt"]


def test_a_folder_that_is_too_large_to_hide_a_file_in_is_refused(site, monkeypatch):
    monkeypatch.setattr(file_view, "MOST_ENTRIES", 200)
    site.create(*(f"{number}.png" for number in range(200)))
    site.keys["data"] = "."
    with pytest.raises(ValueError, match=f"cannot hide {site.file} among more than 200 files"):
        site.readable()


def test_a_run_that_exceeds_the_rest_of_the_budget_does_not_start(site):
    noise = {"multiplier": 10.6, "epsilon": 1, "at": "clients"}
    site.study = network_run(updates=["delta", {"clip": {"norm": 1}}, {"noise": noise}])
    site.keys["epsilon"] = {"total": 3, "unit": "site"}
    site.own.mkdir()
    Ledger(site.own).store("other", Charge({"patients.csv": str(site.folder / "patients.csv")}, 2.5))
    with pytest.raises(ValueError, match="of its budget of 3 left, and the run costs 1"):
        site.readable()


def test_a_run_gets_settings_but_no_secret_of_the_owner(site, monkeypatch):
    settings = {"ROLEML_IDENTIFIERS": "withhold", "ROLEML_THRESHOLD": "3", "CUDA_VISIBLE_DEVICES": "1"}
    secrets = "HF_TOKEN AWS_SECRET_ACCESS_KEY https_proxy SSH_AUTH_SOCK ROLEML_SIGN ROLEML_PICKLE_KEY".split()
    secrets += "ROLEML_BROKER ROLEML_BROKER_ADMIN_PASSWORD ROLEML_BROKER_PASSWORD ROLEML_INVITATION".split()
    for name, value in (settings | dict.fromkeys(secrets, "zqsecret")).items():
        monkeypatch.setenv(name, value)
    site.broker = "amqp://north:own@broker.test"
    site.keys |= {"environment": {"WANDB_API_KEY": "given"}, "threads": 3}
    found = site.run("import json, os; print(json.dumps(dict(os.environ)))")
    assert found.items() >= (settings | {"WANDB_API_KEY": "given", "OMP_NUM_THREADS": "3"}).items()
    assert "zqsecret" not in str(found)


def test_a_run_has_no_capabilities_and_a_private_part_of_the_spool_folder(site):
    site.create("spool/others")
    site.keys["environment"] = {"ROLEML_SPOOL_FOLDER": str(site.folder / "spool")}
    code = """if True:
        import json, os, re
        folder = os.environ["ROLEML_SPOOL_FOLDER"]
        open(f"{folder}/own", "w").close()
        capabilities = int(re.search(r"CapEff:\\s*(\\w+)", open("/proc/self/status").read())[1], 16)
        print(json.dumps([capabilities, len(os.listdir(f"{folder}/.."))]))
    """
    assert site.run(code) == [0, 1]
    assert len(list(site.folder.glob("spool/*/own"))) == 1
    site.sandbox.close()
    assert os.listdir(site.folder / "spool") == ["others"]


def test_gpu_devices_are_passed_in(site, monkeypatch):
    """A file stands for the device, so this only shows that a run can open it for writing."""
    site.create("dev/nvidia0", "dev/sda")
    monkeypatch.setattr(software, "_GPU_DEVICES", [f"{site.folder}/dev/nvidia*"])
    code = "import json, os, sys; os.chdir(sys.argv[1]); open('nvidia0', 'w')"
    code += "; print(json.dumps(os.listdir()))"
    assert site.run(code, site.folder / "dev") == ["nvidia0"]


def test_loader_workers_and_cached_models_work_and_the_cache_shows_no_login_or_data_set(site, monkeypatch):
    cache = site.folder / "huggingface"
    monkeypatch.setenv("HF_HOME", str(cache))
    model = cache / "hub/models--lab--tiny"
    site.create("huggingface/token", "huggingface/hub/datasets--lab--rows/refs/main")
    site.create(
        *(f"huggingface/hub/{name}" for name in ("blobs/a/model", "blobs/a/rows", f"{model.name}/refs/main"))
    )
    (cache / "hub/blobs/a/model").write_text("weights")
    (model / "refs/main").write_text("0" * 40)
    links = {"blobs/etag": "../../blobs/a/model", f"snapshots/{'0' * 40}/model.bin": "../../blobs/etag"}
    for name, target in links.items():
        (model / name).parent.mkdir(parents=True)
        (model / name).symlink_to(target)
    code = """if True:
        import json, huggingface_hub, torch
        weights = open(huggingface_hub.hf_hub_download("lab/tiny", "model.bin")).read()
        loader = torch.utils.data.DataLoader(torch.arange(10), batch_size=3, num_workers=2)
        print(json.dumps([weights, sum(int(batch.sum()) for batch in loader)]))
    """
    assert site.run(code) == ["weights", 45]
    assert [name for name in site.readable("huggingface") if model.name not in name] == ["hub/blobs/a/model"]


@pytest.mark.parametrize(("host", "is_verified"), [("localhost", True), ("127.0.0.1", False)])
def test_the_broker_s_certificate_is_verified_by_name(site, host, is_verified):
    new = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=localhost"
    files = "-addext subjectAltName=DNS:localhost -keyout key.pem -out ca.pem"
    subprocess.run(f"{new} {files}".split(), cwd=site.folder, check=True, capture_output=True)
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    context.load_cert_chain(site.folder / "ca.pem", site.folder / "key.pem")
    received = []

    def receive_greeting():
        with contextlib.suppress(OSError), context.wrap_socket(server.accept()[0], server_side=True) as tls:
            received.append(tls.recv(4))

    code = """if True:
        import json, os
        from roleml.hub.execution.sandbox.channel import ProcessEnd
        from roleml.messaging.rabbitmq.admin.sync_connection import connect
        from roleml.messaging.rabbitmq.url import BrokerURL
        channel = ProcessEnd.open()
        try:
            connect(BrokerURL.parse(os.environ["ROLEML_RUN_BROKER"]), "test")
        except Exception as error:
            print(json.dumps(str(error)))
    """
    with socket.create_server(("127.0.0.1", 0)) as server:
        thread = threading.Thread(target=receive_greeting, daemon=True)
        thread.start()
        site.broker = f"amqps://{host}:{server.getsockname()[1]}?cafile={site.folder}/ca.pem"
        site.keys["environment"] = {"PYTHONPATH": str(ROOT)}
        error = site.run(code)
        thread.join()
    assert (received == [b"AMQP"], "CERTIFICATE_VERIFY_FAILED" not in error) == (is_verified, is_verified)


def test_a_signal_reaches_the_process_and_its_orphans_end_with_it(site):
    code = """if True:
        import os, signal
        signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
        if not os.fork():
            os.setsid()
            print("ready", flush=True)
            signal.pause()
        os._exit(signal.sigwait([signal.SIGUSR1]))
    """
    with site.start(code) as process:
        assert process.stdout.readline() == "ready\n"
        os.kill(confined_pid(process.pid), signal.SIGUSR1)
        assert (process.stdout.read(), process.wait()) == ("", signal.SIGUSR1)  # the orphan has that pipe too


def test_a_site_keeps_its_own_scores(site):
    file = site.own / "scores/run-1.json"
    site.keys["environment"] = {"PYTHONPATH": str(ROOT)}
    code = """if True:
        import pathlib, sys
        from roleml.shared.replacing import replace_text
        replace_text(pathlib.Path(sys.argv[1]), '{"loss": 1}')
        print(0)
    """
    site.run(code, file)
    site.sandbox.close()
    assert file.read_text() == '{"loss": 1}'


def test_a_restarted_site_takes_back_what_a_run_has_left(site):
    code = """if True:
        import os, sys
        open("declared.txt", "w").write(sys.argv[1])
        os.symlink(sys.argv[2], "stopped")
        os.symlink(sys.argv[2], "../../models/run-1/model.npz")
        os.chmod(".", 0)
        print(0)
    """
    own = "north.@0123abcd trainer \nnorth.@0123abcd trainer a metric\n"
    others = f"north device \nsouth.@0123abcd trainer \nbroken\nnorth.@0123abcd {'r' * 300} \n"
    site.run(code, own + others, site.file)
    reclaim_part(site.part)
    assert (site.part / DECLARED).read_text() == own
    assert sorted(os.listdir(site.part)) == [DECLARED, "job.json", SUBMISSION]
    assert [os.listdir(site.own / name) for name in ("models", "scores")] == [[], []]


def test_the_advice_names_only_paths_that_read_could_add(site):
    site.create("labels.json")
    site.readable()

    def advice(name):
        return site.sandbox.advice(f"FileNotFoundError: No such file or directory: '{site.folder / name}'")

    assert [text.endswith(f"{{read: [{site.folder}/labels.json]}}") for text in advice("labels.json")] == [
        True
    ]
    for name in ("north.yaml", "roleml-north/runs", "patients.csv", "missing"):
        assert [text.endswith("{read: [PATH]}") for text in advice(name)] == [True]
    assert site.sandbox.advice("ValueError: the loss is NaN") == []
