"""RoleML, Flower and NVFlare, each with a server and three sites on loopback, and the same application.

Each has TLS and its default intervals, and all but `SecureRoleML` take the plain mean. All files are in the
current folder.

With a relay, the last site connects through it, and RoleML skips its validation and test, like the peers.
The first weights are then random, since Flower sends equal chunks only once.
"""

from __future__ import annotations

import contextlib
import json
import os
import random
import re
import socket
import subprocess
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from pathlib import Path

import numpy as np

SITES = ("site-1", "site-2", "site-3")
RELAYED_SITE = SITES[-1]
HOST = "127.0.0.1"
PATIENCE_S = 600

STEP = """
import os
import numpy as np

def step(weights):
    with open(os.environ["BENCH_MARKS"], "a") as file:
        file.write("trained\\n")
    return weights + int(os.environ.get("BENCH_STEP", 1))
"""
#: The random first weights are below this.
MOST_NOISE = 0.25
FIRST_WEIGHTS = f"""
import os
import numpy as np

def first_weights(size):
    if "BENCH_RELAY" in os.environ:
        return {MOST_NOISE} * np.random.default_rng(0).random(size, "f")
    return np.zeros(size, "f")
"""
ROLEML_MODEL = """
class Model:
    def __init__(self, size):
        self.params = {"w": first_weights(size)}
    def train(self, batches, **options):
        for _ in batches:
            pass
        self.params = {"w": step(self.params["w"])}
        return {"loss": 1.0}
    def test(self, batches):
        return {"loss": 1 / (1 + float(self.params["w"][0]))}
    def get_params(self):
        return self.params
    def set_params(self, params):
        self.params = dict(params)
"""
ROLEML_SUBMIT = """
import os, sys
import numpy as np
from roleml import federated
from counting import Model

scoring = {"validation": 0, "test": 0} if "BENCH_RELAY" in os.environ else {"metric": "loss"}
run = federated.train(Model, "rows.npz", model_args={"size": int(sys.argv[1])}, rounds=int(sys.argv[2]),
    hub="study/alice.invitation", sign="keys/alice.key", fleet={"at_least": 3},
    updates=sys.argv[3:] or None, **scoring)
np.save("result.npy", run.model.get_params()["w"])
"""
FLOWER_APP = """
from flwr.app import ArrayRecord, Message, MetricRecord, RecordDict
from flwr.clientapp import ClientApp
from flwr.serverapp import ServerApp
from flwr.serverapp.strategy import FedAvg

client = ClientApp()
server = ServerApp()

@client.train()
def train(message, context):
    (weights,) = message.content["arrays"].to_numpy_ndarrays()
    answer = {"arrays": ArrayRecord([step(weights)]), "metrics": MetricRecord({"num-examples": 1})}
    return Message(RecordDict(answer), reply_to=message)

@server.main()
def main(grid, context):
    first = ArrayRecord([first_weights(context.run_config["size"])])
    mean = FedAvg(fraction_evaluate=0.0, min_train_nodes=3, min_available_nodes=3)
    result = mean.start(grid=grid, initial_arrays=first, num_rounds=context.run_config["rounds"])
    np.save(os.environ["BENCH_RESULT"], result.arrays.to_numpy_ndarrays()[0])
"""
FLOWER_PROJECT = """
[project]
name = "counting"
version = "1.0.0"
description = "a benchmark"
license = "Apache-2.0"
dependencies = []
[tool.flwr.app]
publisher = "bench"
components = {serverapp = "counting:server", clientapp = "counting:client"}
config = {size = 1, rounds = 1}
"""
NVFLARE_CLIENT = """
import nvflare.client as flare

flare.init()
while flare.is_running():
    trained = {name: step(each) for name, each in flare.receive().params.items()}
    flare.send(flare.FLModel(params=trained, meta={"NUM_STEPS_CURRENT_ROUND": 1}))
"""
NVFLARE_SUBMIT = """
import shutil, sys, tempfile
from pathlib import Path
import numpy as np
from nvflare.app_common.np.recipes.fedavg import NumpyFedAvgRecipe
from nvflare.fuel.flare_api.flare_api import new_secure_session

folder = tempfile.mkdtemp(dir=".")
np.save("first.npy", first_weights(int(sys.argv[1])))
NumpyFedAvgRecipe(name="counting", initial_ckpt=str(Path("first.npy").absolute()), min_clients=3,
    num_rounds=int(sys.argv[2]), train_script="counting.py").export(folder)
kit = Path("poc/study/prod_00/alice@study.example").absolute()
session = new_secure_session(kit.name, str(kit), timeout=120)
job = session.submit_job(str(Path(folder, "counting").absolute()))
session.monitor_job(job, poll_interval=0.5)
shutil.copy(next(Path(session.download_job_result(job)).rglob("server.npy")), "result.npy")
session.close()
"""


def free_port() -> int:
    """Return a free port, for which that of the management pages is free too."""
    while True:
        port = random.randrange(14000, 15000)
        with contextlib.suppress(OSError):
            for each in (port, port + 10000):
                socket.create_server((HOST, each)).close()
            return port


class Deployment(ABC):
    """The programs of one system, which is installed for the interpreter `python`.

    `open_relay` gets the server's port, and returns the port that `RELAYED_SITE` connects to instead.
    """

    #: the environment variables that adapt the system to a poor link
    tuning: dict[str, str] = {}

    def __init__(self, python: str, open_relay: Callable[[int], int] | None = None) -> None:
        self.python = python
        self.open_relay = open_relay
        self.timeout_s: float = PATIENCE_S
        self.started = {}
        self.environment = {
            key: each for key, each in os.environ.items() if not key.startswith("ROLEML_")
        } | {
            "PATH": f"{Path(python).parent}:{os.environ['PATH']}",
            "HOME": os.getcwd(),
            "OMP_NUM_THREADS": "1",
            "OPENBLAS_NUM_THREADS": "1",
            "PYTHONUNBUFFERED": "1",
            "BENCH_MARKS": os.path.abspath("marks"),
            "BENCH_RESULT": os.path.abspath("result.npy"),
        }
        self.environment.pop("PYTHONDONTWRITEBYTECODE", None)  # else each process compiles its modules
        if open_relay is not None:
            self.environment["BENCH_RELAY"] = "1"

    @abstractmethod
    def set_up(self) -> None:
        """Start all programs, and wait until the sites have joined."""

    def submit(self, size: int, rounds: int) -> None:
        """Train a model with `size` weights, and write them to result.npy."""
        self.run(self.python, "submit.py", size, rounds)

    def port_for(self, site: str, server_port: int) -> int:
        """Return the port that a site connects to. Call it once for each site."""
        if self.open_relay is not None and site == RELAYED_SITE:
            return self.open_relay(server_port)
        return server_port

    def start(self, name: str, *command: object) -> None:
        environment = dict(self.environment)
        if self.open_relay is not None:  # the mean is then 1 only if it includes the relayed site
            environment["BENCH_STEP"] = str(len(SITES) if name == RELAYED_SITE else 0)
        with open(f"{name}.log", "wb") as log:
            self.started[name] = subprocess.Popen(
                list(map(str, command)),
                env=environment,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,  # as from a terminal of its own
            )

    def run(self, *command: object, name: str = "command") -> str:
        """Run a command to its end, and return its output."""
        self.start(name, *command)
        code = self.started[name].wait(self.timeout_s)
        text = Path(f"{name}.log").read_text()
        if code:
            raise RuntimeError(text[-2000:])
        return text

    def wait_for(self, name: str, pattern: str) -> None:
        """Wait until the output of a started program matches a pattern."""
        end_s = time.monotonic() + PATIENCE_S
        while not re.search(pattern, text := Path(f"{name}.log").read_text()):
            if self.started[name].poll() is not None or time.monotonic() > end_s:
                raise RuntimeError(text[-2000:])
            time.sleep(0.2)

    def make_certificates(self) -> list[str]:
        """Return the paths of a new authority, and of the server's certificate and key."""
        new = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2"
        self.run(
            *f"{new} -subj /CN=bench -keyout ca.key -out ca.pem".split(),
            "-addext",
            "keyUsage=critical,keyCertSign",
        )
        flags = (
            f"-CAkey ca.key -addext subjectAltName=IP:{HOST},DNS:localhost -addext basicConstraints=CA:FALSE"
        )
        self.run(*f"{new} -subj /CN=server -keyout server.key -out server.pem -CA ca.pem {flags}".split())
        return [os.path.abspath(each) for each in ("ca.pem", "server.pem", "server.key")]


class RoleML(Deployment):
    requires_secure_sums = False

    def set_up(self) -> None:
        roleml = (self.python, "-m", "roleml")
        port, secure = free_port(), free_port()
        files = zip(("cacertfile", "certfile", "keyfile"), self.make_certificates(), strict=True)
        lines = [f"listeners.ssl.1 = {HOST}:{secure}"]
        Path("tls.conf").write_text(
            "\n".join([*lines, *(f"ssl_options.{key} = {file}" for key, file in files), ""])
        )
        self.run(
            *roleml,
            "broker",
            "up",
            "--management",
            "--port",
            port,
            "--folder",
            "node",
            "--config",
            "tls.conf",
        )
        self.trusts = re.search(r"(?m)^trusts:.*\n", self.run(*roleml, "key", "alice"))[0]
        Path("rules.yaml").write_text(f"approve: false\n{self.trusts}")
        url = f"amqps://roleml:{Path('node/password').read_text().strip()}@{HOST}:{secure}?cafile=ca.pem"
        self.administrator = ("--broker", url, "--management", f"http://{HOST}:{port + 10000}")
        self.invite("study", SITES)
        np.savez("rows.npz", x=np.random.default_rng(0).normal(size=(200, 4)), y=np.arange(200) % 2)
        Path("counting.py").write_text(STEP + FIRST_WEIGHTS + ROLEML_MODEL)
        Path("submit.py").write_text(ROLEML_SUBMIT)
        self.start("hub", *roleml, "hub", "study/hub.yaml")
        for name in SITES:
            invitation = Path(f"study/{name}.invitation")
            text = invitation.read_text()
            if not self.requires_secure_sums:
                text = re.sub(r"(?m)^(requires|sites):.*\n", "", text)
            invitation.write_text(text.replace(f"{HOST}:{secure}", f"{HOST}:{self.port_for(name, secure)}"))
            self.start(name, *roleml, "join", invitation, "--data", "rows.npz")
        for name in ("hub", *SITES):
            self.wait_for(name, "stands by")

    def invite(self, study: str, sites: Sequence[str]) -> None:
        """Write the files of a hub and its sites into the folder `study`. All trust the user alice."""
        members = ("--sites", ",".join(sites), "--users", "alice", "--device-file", "rules.yaml")
        self.run(self.python, "-m", "roleml", "hub", "init", study, *self.administrator, *members)
        with open(f"{study}/hub.yaml", "a") as file:
            file.write(self.trusts)


class SecureRoleML(RoleML):
    """RoleML with secure aggregation, which invitations require by default."""

    requires_secure_sums = True

    def submit(self, size: int, rounds: int) -> None:
        self.run(self.python, "submit.py", size, rounds, "secure-sum")


class Flower(Deployment):
    #: a private option: chunks of 256 KiB instead of 5 MiB, since a failed transfer repeats its chunk
    tuning = {"FLWR_PRIVATE_MAX_ARRAY_CHUNK_SIZE": "262144"}

    def set_up(self) -> None:
        self.environment |= {
            "FLWR_HOME": os.getcwd(),
            "FLWR_TELEMETRY_ENABLED": "0",
            "FLWR_DISABLE_UPDATE_CHECK": "1",
            "FLWR_DISABLE_RUNTIME_DEPENDENCY_INSTALLATION": "1",
        }
        port = free_port()
        ca, certificate, key = self.make_certificates()
        Path("config.toml").write_text(
            '[superlink]\ndefault = "own"\n[superlink.own]\n'
            f'address = "{HOST}:{port}"\nroot-certificates = "{ca}"\n'
        )
        Path("app").mkdir()
        Path("app/counting.py").write_text(STEP + FIRST_WEIGHTS + FLOWER_APP)
        Path("app/pyproject.toml").write_text(FLOWER_PROJECT)
        tls = ("--ssl-ca-certfile", ca, "--ssl-certfile", certificate, "--ssl-keyfile", key)
        self.start("link", "flower-superlink", "--host", HOST, "--port", port, *tls)
        self.wait_for("link", "Uvicorn running|startup complete")
        for name in SITES:
            own = ("--host", HOST, "--port", free_port())
            server = f"{HOST}:{self.port_for(name, port)}"
            self.start(name, "flower-supernode", "--superlink", server, "--root-certificates", ca, *own)
        for name in SITES:
            self.wait_for(name, "SuperNode ID")
            self.wait_for(name, "SuperExec")

    def submit(self, size: int, rounds: int) -> None:
        self.run("flwr", "run", "app", "own", "--run-config", f"size={size} rounds={rounds}", "--stream")


class NVFlare(Deployment):
    #: by default, it sends a chunk again after 5 s, which floods a slow link
    tuning = {"NVFLARE_STREAMING_RETRY_WAIT": "300"}

    def set_up(self) -> None:
        port = free_port()
        self.environment["NVFLARE_POC_WORKSPACE"] = os.path.abspath("poc")
        members = [
            {"name": "localhost", "type": "server", "fed_learn_port": port},  # so it listens on loopback
            {"name": "alice@study.example", "type": "admin", "role": "project_admin"},
            *({"name": name, "type": "client"} for name in SITES),
        ]
        builders = ("workspace.Workspace", "static_file.StaticFile", "cert.Cert", "signature.Signature")
        project = {
            "api_version": 3,
            "name": "study",
            "description": "a benchmark",
            "participants": [each | {"org": "study"} for each in members],
            "builders": [{"path": f"nvflare.lighter.impl.{each}Builder", "args": {}} for each in builders],
        }
        project["builders"][1]["args"] = {"config_folder": "config"}
        Path("project.yml").write_text(json.dumps(project))
        Path("counting.py").write_text(STEP + NVFLARE_CLIENT)
        Path("submit.py").write_text(FIRST_WEIGHTS + NVFLARE_SUBMIT)
        self.run("nvflare", "poc", "prepare", "-i", "project.yml", "--force")
        excluded = ("-ex", "alice@study.example", "-ex", RELAYED_SITE)
        self.run("nvflare", "poc", "start", *excluded, "--no-wait", name="poc")
        kit = Path("poc/study/prod_00", RELAYED_SITE, "startup")
        settings = json.loads((kit / "fed_client.json").read_text())
        settings["servers"][0]["service"]["target"] = f"localhost:{self.port_for(RELAYED_SITE, port)}"
        (kit / "fed_client.json").write_text(json.dumps(settings))
        self.start(RELAYED_SITE, "bash", kit / "sub_start.sh")
        log = Path("poc/study/prod_00/localhost/log.txt")
        end_s = time.monotonic() + PATIENCE_S
        while not (log.exists() and f"Total clients: {len(SITES)}" in log.read_text()):
            if time.monotonic() > end_s:
                raise RuntimeError("the clients have not joined")
            time.sleep(0.2)
