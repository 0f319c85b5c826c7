"""A site on Windows, with a hub on Linux."""

from __future__ import annotations

import random

import pytest

from roleml.hub.site_rules.site_record import SiteRecord
from tests.hub.world import alone, study, weights_in, world_on, write
from tests.windows.keyboard import press, start_with_keyboard

#: The end of the study's code. It is loaded in the main thread of the run's process.
ON_WINDOWS = '''
import os, signal, subprocess, sys, threading

GRANDCHILD = "import sys, time; held = b'x' * int(sys.argv[2]); open(sys.argv[1], 'w'); time.sleep(600)"
CHILD = "import subprocess, sys; subprocess.run([sys.executable, '-c', *sys.argv[1:]])"

if "SCENE" in os.environ:
    scene = Path(os.environ["SCENE"])
    stopping = threading.Event()
    stop = signal.signal(signal.SIGTERM, lambda *arguments: (stopping.set(), stop(*arguments)))

    class Trainer(Trainer):
        """Starts a grandchild in its first round, and finishes that round only after it was told to stop."""

        def _train(self, *args, **options):
            if not (scene / "began").exists():
                print("\\u03b3 begins", flush=True)
                nbytes = os.environ.get("GRANDCHILD_BYTES", "0")
                subprocess.Popen([sys.executable, "-c", CHILD, GRANDCHILD, str(scene / "began"), nbytes])
                stopping.wait()
                time.sleep(0.1)
                (scene / "finished").touch()
            return super()._train(*args, **options)
'''
#: The Task Scheduler gives a program neither a console nor standard streams.
WITHOUT_CONSOLE = """
import os, pathlib, subprocess, sys, time
pythonw = pathlib.Path(sys.executable).with_name("pythonw.exe")
site = subprocess.Popen([pythonw, "-m", "roleml", *sys.argv[1:]], creationflags=subprocess.DETACHED_PROCESS)
while not os.path.exists("kill"):
    time.sleep(0.1)
site.kill()
"""


@pytest.fixture
def world(broker_node, broker_vhost, tmp_path):
    with world_on(broker_node, broker_vhost, tmp_path, ["north", "south"]) as world:
        world.start_all("hub")
        yield world


def configure(world, windows, **settings):
    """Write the file of the site on Windows, and return the words that start it."""
    write(windows.folder / "north.yaml", {"broker": world.urls["north"], "trusts": world.trusts, **settings})
    return ["join", "north.yaml"]


def scene(windows, **variables):
    return {"SCENE": f"C:\\{windows.folder.name}", **variables}


def study_with_grandchild(world):
    file = study(world.folder, "study", 1, devices="north")
    with (world.folder / "application.py").open("a") as code:
        code.write(ON_WINDOWS)
    return file


def write_table(file):
    rng = random.Random(file.name)
    rows = [(rng.randint(30, 90), rng.randint(70, 180)) for _ in range(120)]
    lines = [f"{age},{glucose},{'ill' if age + glucose > 185 else 'well'}\n" for age, glucose in rows]
    file.write_text("age,glucose,outcome\n" + "".join(lines))


def test_the_owner_tries_and_approves_a_secure_sum_with_a_site_on_linux(world, windows):
    def roleml(*words):
        code, text = windows.run("-m", "roleml", *words)
        assert code == 0, text
        return text

    for file in (windows.folder / "north.csv", world.folder / "south.csv", world.folder / "sample.csv"):
        write_table(file)
    world.configure("south", data="south.csv")
    site = windows.start("-m", "roleml", *configure(world, windows, data="north.csv", approve=True))
    world.start_all("south")
    site.line_with("stands by")
    section = {
        "model": "mlp",
        "data": "sample.csv",
        "target": "outcome",
        "rounds": 2,
        "updates": "secure-sum",
    }
    file = write(world.folder / "sum.yaml", {"federated": section, "fleet": {"at_least": 2}})
    number = world.submit(file, signed=False)
    record = SiteRecord(windows.folder / "roleml-north")
    world.until(lambda: any(windows.folder.glob("roleml-north/waiting/*/job.json")))
    assert f"--approve {number}" in roleml("runs")
    assert "one batch" in roleml("runs", "roleml-north", "--try", str(number))
    roleml("runs", "roleml-north", "--approve", str(number))
    view = world.ended(number)
    assert (view.state, sorted(view.hosts.values())) == ("finished", ["north", "south"]), site.text
    world.until(lambda: not any(windows.folder.glob("roleml-north/parts/*")))
    assert (record.find(str(number)).nbytes > 0, record.faults()) == (True, [])
    assert "north" in roleml("doctor", "north.yaml")


def test_a_polite_stop_lets_the_handler_finish_and_the_run_goes_on_after_the_next_start(world, windows):
    words = configure(world, windows, environment=scene(windows))
    site = start_with_keyboard(windows, *words)
    site.line_with("stands by")
    file = study_with_grandchild(world)
    number = world.submit(file)
    site.line_with("γ begins")
    world.until((windows.folder / "began").exists)
    press(windows, "Ctrl-Break")
    assert site.end() == 130, site.text
    assert (windows.folder / "finished").exists(), site.text
    world.until(lambda: not windows.processes())
    windows.start("-m", "roleml", *words)
    assert weights_in(world.result(number) / "model.npz") == pytest.approx(alone(file)[0])


def test_no_process_outlives_a_killed_site_that_has_no_console(world, windows):
    windows.start("-c", WITHOUT_CONSOLE, *configure(world, windows, environment=scene(windows)))
    world.submit(study_with_grandchild(world))
    world.until((windows.folder / "began").exists)
    assert len(windows.processes()) >= 3
    (windows.folder / "kill").touch()
    world.until(lambda: not windows.processes())
    assert not (windows.folder / "finished").exists()


@pytest.mark.parametrize(
    ("rule", "error"),
    [({"memory_mb": 500}, "may use 500 MB"), ({"max_seconds": 0.001}, "ended the run")],
    ids=["memory_mb", "max_seconds"],
)
def test_a_run_ends_with_all_its_processes_at_a_limit_of_the_site(world, windows, rule, error):
    environment = scene(windows, GRANDCHILD_BYTES="500000000")
    site = windows.start("-m", "roleml", *configure(world, windows, environment=environment, **rule))
    site.line_with("stands by")
    view = world.ended(world.submit(study_with_grandchild(world)))
    reason = SiteRecord(windows.folder / "roleml-north").find(str(view.number)).reason
    assert (view.state, error in reason) == ("failed", True), site.text
    if "memory_mb" in rule:
        site.line_with("γ begins")  # so the run's own process was within the limit
    world.until(lambda: len(windows.processes()) == 1)


def test_the_owner_stops_a_run_with_all_its_processes(world, windows):
    site = windows.start("-m", "roleml", *configure(world, windows, environment=scene(windows)))
    site.line_with("stands by")
    number = world.submit(study_with_grandchild(world))
    world.until((windows.folder / "began").exists)
    code, text = windows.run("-m", "roleml", "stop", str(number), "--device")
    assert code == 0, text
    site.line_with(f"run {number} has ended here")
    assert (windows.folder / "finished").exists()
    world.until(lambda: len(windows.processes()) == 1)
