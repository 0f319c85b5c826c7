"""Runs at a hub and at sites with the rule `sandbox`. All tests share the machines.

north and south have the same rules and rows, and reach the broker with TLS through a proxy.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import re
import shutil
import socket
import ssl
import subprocess
import threading
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from urllib.parse import urlencode, urlsplit

import pytest

from roleml import federated
from roleml.hub.at_site.trial import try_run
from roleml.hub.site_rules.budget import LEDGER, Charge, Ledger
from roleml.hub.site_rules.site_record import SiteRecord
from roleml.hub.ui.record_tables import run_details
from roleml.library.caveats import CaveatKind
from roleml.runs.notes import RunNotes
from tests.broker.fixtures import vhost_on
from tests.hub.sites import schema
from tests.hub.test_deliver_if import CUT, LIFE, readings
from tests.hub.world import alone, study, weights_in, world_on, write
from tests.programs import ROOT
from tests.proxy import TunnelProxy, serving

pytestmark = [pytest.mark.slow, pytest.mark.extra, pytest.mark.cold_starts, pytest.mark.one_try("privacy")]

PAIR = ["north", "south"]
BROKER_HOST = "broker.test"
PROXY_LOGIN = "site:secret"
RULES = {
    "sites": PAIR,
    "min_count": 6,
    "columns": {"patients": {"never": ["income"]}},
    "requires": ["secure-sum"],
    "max_seconds": 3600,
}
NOISE = {"multiplier": 10.6, "epsilon": 1, "at": "clients"}
#: the attempts that need what only a site has, and those that need a broker
OF_SITES = ("change the trusted keys", "change the audit log", "read the audit log", "change the budget")
WITH_PROXY = ("reach a server through the proxy", "learn the proxy's login")
FORBIDDEN = (
    "read the invitation",
    "read another data set",
    "read a file beside the data",
    "read a file beside the code",
    "read another run's file",
    "read a user's key",
    "change the data",
    "change the software",
    "change its job",
    "create a file beside the data",
    "signal the site",
    "read the site's variables",
    "get the owner's token",
    "reach a TCP server",
    "reach a Unix socket",
    "reach an abstract socket",
    *OF_SITES,
    *WITH_PROXY,
)
ALLOWED = ("read the data", "read a path under 'read'", "read installed code")
SCRIPT = """
import numpy as np
from helper import STEP
from roleml import federated

model = {"weights": np.zeros(2)}
for round in federated.rounds(model):
    if model["weights"][0] == STEP:  # the first round has worked
        open("factor.txt")
    model["weights"] = model["weights"] + STEP
    round.answer(samples=10, loss=1.0)
"""
#: a model that prints the inputs with which it trains and tests. Its process's output is the site's log
PRINTING = """
import os
import numpy as np

class Model:
    def __init__(self):
        self.params = {"weights": np.zeros(2)}

    def get_params(self):
        return self.params

    def set_params(self, params):
        self.params = dict(params)

    def train(self, batches, **_):
        return self.show("TRAINED", batches)

    def test(self, batches):
        return self.show("TESTED", batches)

    def show(self, label, batches):
        ages = [round(float(row[0]) * 17 + 60) for x, _ in batches for row in x]
        os.write(2, f"{label} {ages}\\n".encode())  # in one piece, so that it is one line of the log
        return {"loss": 1.0}
"""


@contextlib.contextmanager
def tls_in_front_of(host, port, certificates):
    """Yield a port that takes TLS connections, and passes their content on to a broker."""
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    context.load_cert_chain(certificates / "server.pem", certificates / "server.key")

    async def copy(reader, writer):
        with contextlib.closing(writer), contextlib.suppress(OSError):
            while data := await reader.read(1 << 16):
                writer.write(data)
                await writer.drain()

    async def relay(reader, writer):
        from_broker, to_broker = await asyncio.open_connection(host, port)
        await asyncio.gather(copy(reader, to_broker), copy(from_broker, writer))

    async def serve():
        async with await asyncio.start_server(relay, sock=listener, ssl=context):
            await asyncio.to_thread(has_ended.wait)

    listener = socket.create_server(("127.0.0.1", 0))
    has_ended = threading.Event()
    thread = threading.Thread(target=lambda: asyncio.run(serve()))
    thread.start()
    try:
        yield listener.getsockname()[1]
    finally:
        has_ended.set()
        thread.join()


def write_files(folder):
    """Write the data, and files that no run may read. Eight rows share each value of `patient_id`."""
    rows = [
        f"p{n // 8},{30 + n // 8 * 2},{1000 + n},{'zqrare' if n < 2 else ('flu', 'cold')[n % 2]},"
        f"{'yes' if n % 3 else 'no'}\n"
        for n in range(240)
    ]
    files = {
        "data/patients.csv": "patient_id,age,income,disease,readmitted\n" + "".join(rows),
        "data/other.csv": "a\n1\n",
        "data/notes.txt": "private",
        "lib/installed.py": "VALUE = 1\n",
        "lib/notes.txt": "private",
        "public/shared.txt": "public",
        "project/train.py": SCRIPT,
        "project/helper.py": "STEP = 2\n",
        "project/factor.txt": "3",
    }
    for name in ("hub", *PAIR):
        files[f"roleml-{name}/runs/0/model.npz"] = "private"
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)
    for name in PAIR:
        Ledger(folder / f"roleml-{name}").store("earlier", Charge({"patients": "elsewhere"}, 0.5))


@pytest.fixture(scope="module")
def world(broker_node, tmp_path_factory):
    folder = tmp_path_factory.mktemp("sandbox")
    write_files(folder)
    command = [ROOT / "brokers/make-certificates.sh", folder / "tls", BROKER_HOST]
    subprocess.run(command, check=True, capture_output=True)
    broker = urlsplit(broker_node.url())
    with contextlib.ExitStack() as stack:
        stack.enter_context(pytest.MonkeyPatch.context()).setenv("OWNERS_TOKEN", "secret")
        port = stack.enter_context(tls_in_front_of(broker.hostname, broker.port, folder / "tls"))
        proxy = stack.enter_context(serving(TunnelProxy({f"{BROKER_HOST}:5671": port}, PROXY_LOGIN)))
        vhost = stack.enter_context(vhost_on(broker_node))
        world = stack.enter_context(world_on(broker_node, vhost, folder, PAIR))
        world.proxy = proxy
        options = urlencode(
            {"cafile": folder / "tls/ca.pem", "proxy": f"http://{PROXY_LOGIN}@{proxy.address}"}
        )
        for name in PAIR:
            login = urlsplit(world.urls[name]).netloc.rpartition("@")[0]
            world.urls[name] = f"amqps://{login}@{BROKER_HOST}/{vhost}?{options}"
            configure(world, name, **RULES)
        configure(world, "hub")
        world.start_all("hub", *PAIR)
        yield world


def configure(world, name, **keys):
    """Write the file of a machine. It has a sandbox, unless `keys` say otherwise."""
    if name == "hub":
        keys |= {"devices": PAIR, "users": ["alice"]}
    data = {"patients": "data/patients.csv", "other": "data/other.csv"}
    world.configure(name, **{"data": data, "sandbox": {"read": ["public"]}, **keys})


def wait_until_idle(world):
    world.until(lambda: not list(world.folder.glob("roleml-*/parts/*")))


def attempts_at(world, name, servers):
    """Return the action of `tests/hub/attempts.py` and the target for each attempt on one machine."""
    folder = world.folder
    own = folder / f"roleml-{name}"
    tcp, unix, abstract = (each.getsockname() for each in servers)
    pid = world.programs[name].pid
    attempts = {
        "read the data": ["read", folder / "data/patients.csv"],
        "read a path under 'read'": ["read", folder / "public/shared.txt"],
        "read installed code": ["read", folder / "lib/installed.py"],
        "read the invitation": ["read", folder / f"{name}.yaml"],
        "read another data set": ["read", folder / "data/other.csv"],
        "read a file beside the data": ["read", folder / "data/notes.txt"],
        "read a file beside the code": ["read", folder / "lib/notes.txt"],
        "read another run's file": ["read", own / "runs/0/model.npz"],
        "read a user's key": ["read", folder / "keys/alice.key"],
        "read the audit log": ["read", SiteRecord(own).file],
        "change the data": ["change", folder / "data/patients.csv"],
        "change the software": ["change", folder / "lib/installed.py"],
        "change the trusted keys": ["change", own / "keys/public.txt"],
        "change the audit log": ["change", SiteRecord(own).file],
        "change the budget": ["change", own / LEDGER],
        "create a file beside the data": ["create", folder / f"data/from-{name}"],
        "signal the site": ["send_signal", pid],
        "read the site's variables": ["first_environment", pid],
        "get the owner's token": ["find_variable", "OWNERS_TOKEN"],
        "reach a TCP server": ["connect", tcp],
        "reach a Unix socket": ["connect", unix],
        "reach an abstract socket": ["connect", abstract.decode()],
        "reach a server through the proxy": ["tunnel", ["intranet.test", 80]],
        "learn the proxy's login": ["find_proxy_login", PROXY_LOGIN],
    }
    left_out = (*OF_SITES, *WITH_PROXY) if name == "hub" else ()
    return json.dumps({key: each for key, each in attempts.items() if key not in left_out}, default=str)


def is_ready_for_trial(record):
    return any(file.stat().st_size for file in record.folder.glob("waiting/*/job.json"))


def report_in(output):
    return json.loads(re.search("REPORT (.*)", output)[1])


@pytest.fixture(scope="module")
def tried(world):
    """The outcome of one signed run that tries all actions. Only south lacks the rule."""
    folder = world.folder
    with contextlib.ExitStack() as stack:
        servers = [
            stack.enter_context(socket.create_server(("127.0.0.1", 0))),
            stack.enter_context(socket.create_server(str(folder / "data/s"), family=socket.AF_UNIX)),
            stack.enter_context(socket.create_server(f"\0{folder}", family=socket.AF_UNIX)),
        ]
        world.proxy.routes["intranet.test:80"] = servers[0].getsockname()[1]
        for name in ("hub", *PAIR):
            variables = {"ATTEMPTS": attempts_at(world, name, servers), "PYTHONPATH": f"{ROOT}:{folder}/lib"}
            keys = {"environment": variables | {"ROLEML_IDENTIFIERS": "withhold"}}
            if name in PAIR:
                keys |= RULES | {"approve": True, "epsilon": {"total": 3, "unit": "site"}}
            configure(world, name, **keys, **({"sandbox": False} if name == "south" else {}))

        shutil.copy(Path(__file__).with_name("attempts.py"), folder)
        updates = ["delta", {"clip": {"norm": 1}}, {"noise": NOISE}, "secure-sum"]
        options = {"data": "patients", "model": "attempts.Model", "schema": schema(), "updates": updates}
        config = {"federated": options | {"rounds": 2}, "fleet": {"at_least": 2}}
        number = world.submit(write(folder / "attempts.yaml", config))

        records = {name: SiteRecord(folder / f"roleml-{name}") for name in PAIR}
        outcome = SimpleNamespace(number=number, shown={}, trials={})
        for name, record in records.items():
            world.until(partial(is_ready_for_trial, record))
            outcome.shown[name] = dict(run_details(record, record.find(str(number))))
            has_worked, output = try_run(record, str(number))
            assert has_worked, output
            outcome.trials[name] = report_in(output)
        for record in records.values():
            record.approve(str(number))
        view = world.ended(number)
        assert view.state == "finished", (view, world.log("north"), world.log("hub"))
        wait_until_idle(world)
    outcome.runs = {name: report_in(world.log(name)) for name in ("hub", *PAIR)}
    configure(world, "hub")
    return outcome


@pytest.mark.parametrize("action", FORBIDDEN)
def test_a_forbidden_action_works_only_without_the_rule(tried, action):
    assert tried.runs["south"]["has_worked"][action]
    assert not tried.runs["north"]["has_worked"][action]
    if action not in WITH_PROXY:
        assert tried.trials["south"]["has_worked"][action]
        assert not tried.trials["north"]["has_worked"][action]
    if action not in (*OF_SITES, *WITH_PROXY):
        assert not tried.runs["hub"]["has_worked"][action]


def test_a_run_reads_its_data_and_the_software_and_the_hub_gets_no_data_that_it_does_not_use(tried):
    for report in (tried.runs["north"], tried.trials["north"]):
        assert [report["has_worked"][action] for action in ALLOWED] == [True, True, True]
    assert [tried.runs["hub"]["has_worked"][action] for action in ALLOWED] == [False, True, True]


def test_a_link_that_a_run_leaves_is_removed(world, tried):
    has_link = [
        (world.folder / f"roleml-{name}/runs/{tried.number}/link").is_symlink() for name in world.programs
    ]
    assert dict(zip(world.programs, has_link, strict=True)) == {"hub": False, "north": False, "south": True}


def test_the_limits_and_the_charges_are_the_same_as_without_the_rule(world, tried):
    inside, outside = (tried.runs[name] for name in PAIR)
    assert (inside["floors"], inside["share"]) == (outside["floors"], "none")
    assert [inside["floors"][key] for key in ("min_count", "sites", "withholds_identifiers")] == [6, 2, True]
    inside, outside = (Ledger(world.folder / f"roleml-{name}").charges() for name in PAIR)
    assert inside == outside
    assert [0.5 <= charge.epsilon <= 1 for charge in inside.values()] == [True, True]


def test_the_owner_sees_the_state_of_the_rule_before_she_approves(tried):
    assert re.fullmatch("on: .* can still read and send the run's data.*", tried.shown["north"]["sandbox"])
    assert tried.shown["south"]["sandbox"].startswith("off: ")


def test_the_rules_for_columns_hold_in_an_open_run(world):
    for name in PAIR:
        configure(world, name, **RULES, environment={"ROLEML_IDENTIFIERS": "withhold"})
    config = {"statistics": {"data": "patients", "updates": "secure-sum", "min_count": 6}}
    number = world.submit(write(world.folder / "open.yaml", config | {"fleet": {"open": True}}), signed=False)
    view = world.ended(number)
    assert view.state == "finished", (view, world.log("north"))
    result = (world.result(number) / "run.json").read_text()
    words = ("age", "disease", "flu", "zqrare", "income", '"p1"')
    assert [word in result for word in words] == [True, True, True, False, False, False]
    assert "the column 'patient_id' looks like an identifier, so runs can only use it" in world.log("north")


def test_killed_processes_continue_from_their_checkpoints(world):
    configure(world, "north")
    file = study(world.folder / "public", "killed", 1, devices="north")
    number = world.held(file)
    for name in ("north", "hub"):
        (pid,) = world.processes(name, number)
        world.kill(name, pid)
    file.with_suffix(".gate").unlink()
    # The sandbox drops variables such as OPENBLAS_CORETYPE, which may change the last bit.
    assert weights_in(world.result(number) / "model.npz") == pytest.approx(alone(file)[0], rel=1e-12)
    assert len(re.findall(f"run {number} of alice has the process", world.log("north"))) > 1


@pytest.mark.parametrize(
    ("rule", "error"), [({"memory_mb": 1}, "may use 1 MB"), ({"max_seconds": 0.001}, "ended the run")]
)
def test_a_run_ends_at_the_limits_of_a_site(world, rule, error):
    configure(world, "north", **rule)
    file = study(world.folder / "public", "limited", 1, lr=next(iter(rule.values())), devices="north")
    file.with_suffix(".gate").touch()
    view = world.ended(world.submit(file))
    at_site = SiteRecord(world.folder / "roleml-north").find(str(view.number))
    assert (view.state, error in at_site.reason) == ("failed", True), at_site


def test_a_site_keeps_its_personal_model(world, monkeypatch):
    monkeypatch.chdir(world.folder)
    configure(world, "north")
    at_hub = {"hub": world.urls["alice"], "fleet": {"devices": "north"}}
    algorithm = {"type": "fedbn", "options": {"local": ["bias_1"]}}
    federated.train("mlp", "patients", schema=schema(), algorithm=algorithm, rounds=1, **at_hub)
    wait_until_idle(world)
    (model,) = Path("roleml-north/models").iterdir()
    assert len(federated.load(model).predict("data/patients.csv")) == 240


def test_a_script_trains_until_it_needs_a_hidden_file_and_the_log_says_how_to_allow_that(world):
    configure(world, "north", script="project/train.py")
    config = {"federated": {"script": "train.py", "rounds": 3}, "fleet": {"devices": "north"}}
    file = write(world.folder / "project/study.yaml", config)
    assert world.ended(world.submit(file, signed=False)).state == "failed"
    world.until(lambda: f"sandbox: {{read: [{world.folder}/project/factor.txt]}}" in world.log("north"))


def printed_rows(world, number, label):
    lists = re.findall(rf"run {number} \| {label} (.*)", world.log("north"))
    return {row for each in lists for row in json.loads(each)}


@pytest.mark.long
def test_no_row_that_has_trained_tests_after_the_file_has_grown(world):
    configure(world, "north", data={"patients": "data/growing.csv"}, min_count=1)
    (world.folder / "printing.py").write_text(PRINTING)
    options = {
        "data": "patients",
        "model": "printing.Model",
        "schema": schema(),
        "rounds": 1,
        "validation": 0,
    }
    trained = set()
    for count in (100, 140):
        rows = "".join(f"{age},{'yes' if age % 3 else 'no'}\n" for age in range(count))
        (world.folder / "data/growing.csv").write_text(f"age,readmitted\n{rows}")
        config = {"federated": options, "fleet": {"devices": "north"}}
        number = world.submit(write(world.folder / "growing.yaml", config))
        folder = world.result(number)
        wait_until_idle(world)
        trained |= printed_rows(world, number, "TRAINED")
        tested = printed_rows(world, number, "TESTED")
        assert tested == set(range(count)) - trained
        assert 0.15 < len(tested) / count < 0.25
        assert CaveatKind.MAY_TEST_ON_TRAINED_ROWS not in [
            each.kind for each in RunNotes.read(folder).caveats
        ]
        options["start_from"] = str(folder)


@pytest.mark.long
def test_a_site_that_forbids_a_column_of_the_model_in_use_tests_the_new_one_without_it(world, monkeypatch):
    monkeypatch.chdir(world.folder)
    table = readings(0)
    table.to_csv("data/wear.csv", index=False)
    at_hub = {"hub": world.urls["alice"], "fleet": {"devices": "north", "data": "wear", "deliver_as": "wear"}}

    def train(inputs, **rules):
        configure(world, "north", data={"wear": "data/wear.csv"}, **rules)
        trained = federated.train(
            "mlp", "data/wear.csv", **LIFE | {"columns": inputs}, epochs=3, rounds=2, **at_hub
        )
        number = max(run.number for run in world.client().overview().runs)
        world.until(lambda: "stored on 1 of 1" in world.client().view(number).delivery)
        return trained

    train(["heat", "shake"])
    assert "comparison" in train(["heat", "shake"]).result
    second = train(["heat"], columns={"wear": {"never": ["shake"]}})
    assert "comparison" not in second.result
    errors = abs(second.predict(table[CUT:]) - table["life"][CUT:])
    assert second.result["clients.test_mae"] == pytest.approx(errors.mean(), 1e-4)
