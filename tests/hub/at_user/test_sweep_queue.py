"""`roleml sweep --broker` with the hub's role in this process. The runs get no process."""

from __future__ import annotations

import json
import signal
from contextlib import nullcontext
from pathlib import Path

import pytest

from roleml.cli.hub.submit import prepare_draft
from roleml.cli.main import main
from roleml.federated import train
from roleml.hub.at_user.client import HubClient
from roleml.hub.at_user.sweep_ledger import SweepLedger
from roleml.hub.at_user.sweep_queue import SweepQueue
from roleml.hub.common.messages import HUB, OPEN, CheckIn
from roleml.hub.common.returned import SENDS_FILES
from roleml.hub.common.signatures import public_key
from roleml.hub.common.status_text import run_table
from roleml.hub.common.submission import Submission
from roleml.runs.lock import locked
from roleml.runs.run import Run
from roleml.shared.interruptions import StopSignals
from tests.actors import wait_until
from tests.hub.at_hub.test_role import Place, submission
from tests.hub.test_sweeps import ROLES, write_app
from tests.hub.world import write

pytestmark = pytest.mark.extra  # signatures and plots

FOLDER = Path("runs/sweep-app-at-hub")
TRAINING = {"model": "mlp", "data": "digits", "rounds": 1}


class Killed(BaseException):
    """The end of a submitter that has no time to clean up."""


def kill():
    raise Killed


class Lab:
    """A hub that calls `while_waiting` whenever the sweep waits. By default, the oldest run finishes."""

    def __init__(self, place, monkeypatch, capsys):
        self.place = place
        self.capsys = capsys
        self.studies = {}
        self.tables = []
        self.while_waiting = self.end_oldest
        self.after_submit = lambda: None
        real_wait, real_submit = HubClient.wait, HubClient.submit

        def wait(client, number, until, _):
            if client.view(number).state in OPEN:
                self.while_waiting()
            return real_wait(client, number, until, 0)

        def submit(client, submission, values=""):
            number = real_submit(client, submission, values)
            self.studies[number] = Submission.unpack(submission.pack()).study
            self.after_submit()
            return number

        monkeypatch.setattr(HubClient, "wait", wait)
        monkeypatch.setattr(HubClient, "submit", submit)
        monkeypatch.setattr("roleml.cli.sweep.at_hub.connect", self.connect)
        monkeypatch.setattr("roleml.hub.at_user.client.connect", self.connect)
        monkeypatch.setattr("roleml.cli.sweep.command.compare_runs", self.compare)

    def connect(self, broker, _):
        return nullcontext(getattr(self.place, broker.removeprefix("amqp://").partition(":")[0]))

    def compare(self, runs, *_, **__):
        self.tables.append([Run.read(run.folder).details["hub"]["number"] for run in runs if run.done])

    def sweep(self, *words, code=0, login="alice:secret@hub", file="app.yaml"):
        flags = ["--broker", f"amqp://{login}/lab", "--sign", "keys/alice.key"]
        exit_code = main(["sweep", file, *words, *flags])
        text = "".join(self.capsys.readouterr())
        assert exit_code == code, text
        return text

    def killed_sweep(self, *words, **options):
        """Let a sweep queue its runs, and kill it when it first waits."""
        self.while_waiting = kill
        with pytest.raises(Killed):
            self.sweep(*words, **options)
        self.while_waiting = self.end_oldest
        self.capsys.readouterr()

    def states(self):
        return [run.state for run in self.place.carol.overview().runs]

    def end_oldest(self, state="finished"):
        number = next(run.number for run in self.place.carol.overview().runs if run.state in OPEN)
        hub = self.place.hub.roles[HUB]._hub
        run = Run.begin(hub.folder_of(number), name="app", modules={})
        run.details["hub"] = {"number": number}
        (run.folder / "outcome.json").write_text("{}")
        (run.folder / "model.npz").write_text(str(number))
        run.end("complete" if state == "finished" else "failed")
        with hub.lock:
            reason = "" if state == "finished" else "its server has failed"
            hub.schedule.end(hub.schedule.tickets[number], state, reason, hub.now())
        return number


@pytest.fixture
def lab(empty_folder, monkeypatch, capsys):
    write_app(empty_folder)
    public_key(empty_folder / "keys", "alice")
    monkeypatch.setattr("roleml.hub.at_hub.role.TICK_S", 0.02)
    (empty_folder / "hub").mkdir()
    place = Place(empty_folder / "hub")
    yield Lab(place, monkeypatch, capsys)
    place.stop()


def edit_code():
    Path("app.py").write_text(f"{ROLES}\n# edited\n")


def x_of(study):
    return study.config["roles"]["w1"]["worker"]["options"]["x"]


def test_each_run_is_submitted_once_with_its_values_which_the_hub_lists(lab):
    text = lab.sweep("--set", "x=1,2", "--seed", "7", "--seeds", "2")
    assert text.count("sending 1 file: app.py") == 1
    sent = [(x_of(study), study.config["experiment"]["seed"]) for study in lab.studies.values()]
    assert sent == [(1, 7), (2, 7), (1, 8), (2, 8)]
    assert {path.name for path in FOLDER.iterdir()} == {
        "hub-sweep.json",
        *(f"x={x},seed={seed}" for x, seed in sent),
    }
    assert "4 of 4 runs are complete already" in lab.sweep("--set", "x=1,2", "--seed", "7", "--seeds", "2")
    lab.sweep("--set", "x=3,2", "--seed", "7")
    assert lab.tables == [[1, 2, 3, 4], [1, 2, 3, 4], [5, 2]]
    lab.place.restart()
    assert "app (x=2, seed=7)" in run_table(lab.place.alice.overview().runs)[2]


@pytest.mark.parametrize("is_archived", [False, True])
def test_a_submitter_that_is_killed_before_it_learns_a_number_submits_nothing_twice(
    lab, monkeypatch, is_archived
):
    lab.after_submit = kill
    with pytest.raises(Killed):
        lab.sweep("--set", "x=1,2")
    lab.after_submit = lambda: None
    if is_archived:
        monkeypatch.setattr("roleml.hub.at_hub.schedule.KEPT_RUNS", 1)
        lab.end_oldest()
        lab.place.bob.stop_run(lab.place.bob.submit(submission()))
        wait_until(lambda: not lab.place.alice.overview().runs)
    lab.sweep("--set", "x=1,2")
    assert lab.tables == [[1, 3 if is_archived else 2]]


def test_runs_beyond_the_limit_are_queued_as_places_become_free_and_keep_the_first_code(lab, monkeypatch):
    monkeypatch.setattr("roleml.hub.at_hub.run_requests.MOST_OPEN", 2)
    lab.killed_sweep("--set", "x=1,2,3,4")
    assert lab.states() == ["queued"] * 2
    edit_code()
    assert "app.py has been edited" in lab.sweep("--set", "x=1,2,3,4,5", code=2)
    text = lab.sweep("--set", "x=1,2,3,4")
    assert "warning: app.py changed after the sweep began" in text
    assert "this command queues the other 2 as places become free" in text
    assert [(x_of(each), each.files) for each in lab.studies.values()] == [
        (x, {"app.py": ROLES.encode()}) for x in (1, 2, 3, 4)
    ]
    assert "(app.py has been edited); add --again" in lab.sweep("--set", "x=1,2,3,4", code=2)


def test_a_sweep_waits_while_other_runs_of_its_user_have_all_places(lab, monkeypatch):
    monkeypatch.setattr("roleml.hub.at_hub.run_requests.MOST_OPEN", 1)
    lab.place.alice.submit(submission())
    lab.sweep("--set", "x=1")
    assert lab.tables == [[2]]


def test_an_edit_during_the_packing_submits_nothing(lab, monkeypatch):
    real_check = Submission.check_size
    monkeypatch.setattr(Submission, "check_size", lambda self: (real_check(self), edit_code()))
    assert "app.py was edited while the runs were packed" in lab.sweep("--set", "x=1,2", code=2)
    assert lab.states() == []


def test_failed_stopped_and_deleted_runs_are_reported_and_then_repeated(lab):
    words = ("--set", "x=1,2,3,4")
    lab.killed_sweep(*words)
    lab.end_oldest("failed")
    lab.place.alice.stop_run(2)
    lab.place.carol.delete_run(lab.end_oldest())
    lab.killed_sweep(*words)
    assert (FOLDER / "x=1,seed=0/run.log").read_text() == "run 1 failed: its server failed\n"
    assert (FOLDER / "x=2,seed=0/run.log").read_text() == "run 2 stopped by alice\n"
    assert (FOLDER / "x=3,seed=0/run.log").read_text() == "run 3 deleted by carol\n"
    assert "3 of 4 runs did not finish; the same command repeats them" in lab.sweep(*words, code=1)
    lab.sweep(*words)
    assert lab.tables == [[4], [5, 6, 7, 4]]
    (earlier,) = FOLDER.glob("*seed=0.*")
    assert (earlier / "model.npz").read_text() == "1"


def test_a_run_that_is_deleted_while_the_sweep_waits_for_it_fails_alone(lab):
    def delete_first():
        lab.while_waiting = lab.end_oldest
        lab.place.carol.delete_run(lab.end_oldest())

    lab.while_waiting = delete_first
    assert "1/2 x=1,seed=0 (run 1) deleted by carol" in lab.sweep("--set", "x=1,2", code=1)
    assert lab.tables == [[2]]


def test_fixed_code_repeats_a_sweep_in_which_all_runs_have_failed(lab):
    lab.while_waiting = lambda: lab.end_oldest("failed")
    lab.sweep(code=1)
    edit_code()
    lab.while_waiting = lab.end_oldest
    lab.sweep()
    assert lab.studies[2].files["app.py"].endswith(b"# edited\n")


def test_again_replaces_all_runs_and_continues_after_an_interruption(lab):
    lab.killed_sweep("--set", "x=1,2")
    lab.end_oldest()
    lab.killed_sweep("--set", "x=1,2")
    edit_code()
    lab.killed_sweep("--set", "x=1,2", "--again")
    assert lab.states() == ["finished", "stopped", "queued", "queued"]
    lab.sweep("--set", "x=1,2", "--again")
    lab.sweep("--set", "x=1,2", "--again")
    assert lab.tables == [[3, 4], [5, 6]]
    assert sorted(file.read_text() for file in FOLDER.glob("x=1,*/model.npz")) == ["1", "3", "5"]


def test_a_download_that_is_killed_leaves_no_half_and_no_second_copy(lab, monkeypatch):
    for step in ("downloads.write_page", "sweep_queue.write_page"):
        with monkeypatch.context() as patch:
            patch.setattr(f"roleml.hub.at_user.{step}", lambda _: kill())
            with pytest.raises(Killed):
                lab.sweep()
        assert (FOLDER / "seed=0").exists() == (step == "sweep_queue.write_page")
    lab.sweep()
    assert sorted(path.name for path in FOLDER.iterdir()) == ["hub-sweep.json", "seed=0"]


@pytest.mark.parametrize("is_deleted", [False, True])
def test_the_same_command_collects_the_output_of_a_site_that_was_away(lab, is_deleted):
    hub = lab.place.hub.roles[HUB]._hub

    def lose_site_and_end():
        ticket = hub.schedule.tickets[lab.end_oldest()]
        with hub.lock:
            hub.schedule.check_in("pi1", CheckIn(sending={ticket.token: SENDS_FILES}), hub.now())
            hub.schedule.lose("pi1", hub.now())
            ticket.hosts = {"w1": "pi1"}
            ticket.output_remarks = {"pi2": "a large file stays"}

    lab.while_waiting = lose_site_and_end
    text = lab.sweep("--set", "x=1")
    assert "warning: pi2: a large file stays" in text
    assert "to get the remaining output of pi1, repeat this command later" in text
    (folder,) = FOLDER.glob("x=1*")
    (folder / "own.txt").write_text("the user's")
    (hub.returned_folder_of(1) / "sites/w1").mkdir(parents=True)
    (hub.returned_folder_of(1) / "sites/w1/late.txt").write_text("late")
    with hub.lock:
        hub.schedule.check_in("pi1", CheckIn(), hub.now())
    if is_deleted:
        lab.place.carol.ask("delete-run", number=1)
    assert "repeat this command" not in lab.sweep("--set", "x=1")
    assert (folder / "sites/w1/late.txt").exists() != is_deleted
    assert (folder / "own.txt").exists()
    assert "downloaded again" not in lab.sweep("--set", "x=1")
    assert lab.tables == [[1]] * 3


def test_ctrl_c_names_the_command_that_stops_the_queued_runs(lab):
    lab.after_submit = lambda: len(lab.studies) == 2 and signal.raise_signal(signal.SIGINT)
    text = lab.sweep("--set", "x=1,2,3", code=130)
    assert "to stop them: roleml stop 1 2 --broker amqp://alice:...@hub/lab" in text
    assert main(["stop", "1", "2", "--broker", "amqp://alice:secret@hub/lab"]) == 0
    assert lab.states() == ["stopped"] * 2


def test_a_folder_belongs_to_one_user_at_one_hub_whatever_its_address(lab, empty_folder):
    lab.killed_sweep()
    for user in ("bob", "carol"):
        text = lab.sweep("--again", login=f"{user}:secret@hub", code=2)
        assert f"has the sweep of alice@hub/lab, but you are {user}@hub/lab" in text
    lab.sweep(login="alice:secret@other-name")
    assert "secret" not in (FOLDER / "hub-sweep.json").read_text()
    assert lab.tables == [[1]]


def test_another_hub_is_refused_and_a_reset_hub_gets_the_pending_runs_again(lab):
    lab.killed_sweep()
    lab.place.folder = lab.place.folder.with_name("second-hub")
    lab.place.folder.mkdir()
    lab.place.restart()
    lab.place.alice.submit(submission())  # another run with the same number
    assert "but you are alice@second/lab" in lab.sweep(login="alice:secret@second", code=2)
    lab.sweep()
    assert lab.tables == [[2]]


def test_a_changed_file_or_a_second_command_does_not_touch_the_queued_runs(lab, empty_folder):
    lab.killed_sweep()
    with locked(FOLDER):
        assert "another run is writing" in lab.sweep(code=2)
    write_app(empty_folder, x=9)
    assert "was submitted with another configuration (x was 0)" in lab.sweep(code=2)
    assert lab.states() == ["queued"]


def test_simulated_and_real_runs_never_share_a_folder(lab, capsys):
    lab.killed_sweep("-o", "real")
    assert main(["sweep", "app.yaml", "--set", "x=5", "--again", "-o", "real"]) == 2
    assert "real has a sweep at a hub" in capsys.readouterr().err
    Run.begin(Path("simulated/x=5,seed=0"), modules={}).end()
    assert "simulated has simulated runs" in lab.sweep("--again", "-o", "simulated", code=2)


def test_a_run_that_fails_before_the_hub_has_marked_it_is_not_taken_for_a_simulation(lab):
    lab.while_waiting = lambda: lab.end_oldest("failed")
    lab.sweep(code=1)
    run = Run.read(FOLDER / "seed=0")
    del run.details["hub"]
    run.save()
    lab.while_waiting = lab.end_oldest
    lab.sweep()
    assert lab.tables[-1] == [2]


def test_only_a_later_command_repeats_a_study_that_has_failed(lab, empty_folder):
    client = lab.place.alice

    def new_command():
        return SweepQueue(client, SweepLedger(empty_folder), print, StopSignals())

    queue = new_command()
    assert queue.queue_first_run(client, submission()) == 1
    lab.end_oldest("failed")
    assert queue.queue_first_run(client, submission()) == 1
    assert [new_command().queue_first_run(client, submission()) for _ in range(2)] == [2, 2]


def test_again_has_one_new_study_even_if_that_ends_while_the_submitter_is_away(lab, monkeypatch):
    def prepare_with_study(draft, notes, study, queue_first_run):
        def complete(client):
            number = queue_first_run(client, submission())
            client.wait(number, lambda view: view.state not in OPEN, 0)
            return prepare_draft(draft, notes, study)(client)

        return complete

    monkeypatch.setattr("roleml.cli.sweep.at_hub.prepare_draft", prepare_with_study)
    lab.sweep()
    lab.killed_sweep("--again")
    lab.end_oldest()
    lab.sweep("--again")
    lab.sweep("--again")
    assert [run.name for run in lab.place.alice.overview().runs] == ["study", "app"] * 3


def test_a_swept_password_is_in_no_listing_and_no_name_and_others_see_no_values(lab):
    lab.sweep("--set", "x=postgres://me:hunter2@db/a")
    (run,) = lab.place.alice.overview().runs
    assert run.values == "x=postgres://me:...@db/a, seed=0"
    assert x_of(lab.studies[1]) == "postgres://me:hunter2@db/a"
    assert "hunter2" not in f"{list(FOLDER.iterdir())}{(FOLDER / 'hub-sweep.json').read_text()}"
    assert lab.place.bob.overview().runs == []


def test_a_damaged_or_later_ledger_is_kept(lab):
    lab.killed_sweep()
    for content, error in (("{", "is damaged"), (json.dumps({"format": 2}), "has format 2")):
        (FOLDER / "hub-sweep.json").write_text(content)
        assert error in lab.sweep(code=2)
        assert (FOLDER / "hub-sweep.json").read_text() == content


def test_a_training_gets_its_options_and_seeds(lab):
    write(Path("train.yaml"), {"federated": TRAINING, "experiment": {"seed": 3}})
    words = ("--set", "lr=0.1,0.3", "--set", "fleet.at_least=2", "--seeds", "2")
    lab.sweep(*words, file="train.yaml")
    sent = [
        (each.short["federated"]["lr"], each.config["experiment"]["seed"], each.fleet.at_least)
        for each in lab.studies.values()
    ]
    assert sent == [(0.1, 3, 2), (0.3, 3, 2), (0.1, 4, 2), (0.3, 4, 2)]
    assert "4 of 4 runs are complete already" in lab.sweep(*words, file="train.yaml")


def test_a_sweep_is_not_extended_after_the_model_in_start_from_has_changed(lab):
    def train_start(seed):
        train("mlp", "digits", clients=2, rounds=1, seed=seed, output="start", quiet=True)

    train_start(seed=0)
    write(Path("train.yaml"), {"federated": {**TRAINING, "start_from": "start"}})
    lab.sweep("--set", "lr=0.1,0.2", file="train.yaml")
    train_start(seed=1)
    words = ("--set", "lr=0.1,0.3")
    assert "the model in 'start_from' has changed" in lab.sweep(*words, file="train.yaml", code=2)
    lab.sweep(*words, "--again", file="train.yaml")
    assert lab.tables == [[1, 2], [3, 4]]


def test_each_run_draws_its_own_seeds_and_the_same_command_still_finds_it(lab):
    fleet = {"open": True, "draw_seed": -1}
    write(Path("train.yaml"), {"federated": {**TRAINING, "per_round": 2}, "fleet": fleet})
    for _ in range(2):
        lab.sweep("--seed", "-1", "--seeds", "2", file="train.yaml")
    drawn = [(each.config["experiment"]["seed"], each.fleet.draw_seed) for each in lab.studies.values()]
    assert len({-1, *drawn[0], *drawn[1]}) == 5
    assert lab.tables == [[1, 2], [1, 2]]


def test_all_that_a_hub_cannot_honour_is_refused_by_name(lab, capsys):
    write(Path("train.yaml"), {"federated": TRAINING})
    write(Path("deliver.yaml"), {"federated": TRAINING, "fleet": {"deliver_as": "digits"}})
    write(Path("search.yaml"), {"sweep": {"config": "app.yaml", "end_bad_after": 2}})
    write(Path("devices.yaml"), {"profiles": [{"name": "w1"}], "experiment": {"workers": 1}})
    for file, words, name in [
        ("app.yaml", ["-j", "2"], "cannot have --jobs"),
        ("app.yaml", ["--launcher", "srun"], "cannot have --launcher"),
        ("app.yaml", ["--clock", "virtual"], "cannot have --clock virtual"),
        ("app.yaml", ["--start-within", "3"], "cannot have --start-within"),
        ("app.yaml", ["--track", "mlflow"], "cannot have --track"),
        ("app.yaml", ["--study"], "--study is for a section 'federated'"),
        ("search.yaml", [], "cannot have 'end_bad_after'"),
        ("keys", [], "needs a configuration file"),
        ("devices.yaml", ["--set", "workers=1,2"], "'experiment.workers' has no effect on real machines"),
        ("train.yaml", ["--set", "clients=2,4"], "'clients' has no effect on real machines"),
        ("train.yaml", ["--set", "lr=0.1,fast"], "lr"),
        ("deliver.yaml", [], "with 'deliver_as', each run"),
    ]:
        assert name in lab.sweep(*words, file=file, code=2)
    assert (lab.states(), list(Path().glob("runs/*"))) == ([], [])
    assert main(["sweep", "app.yaml", "--sign", "keys/alice.key"]) == 2
    assert "--sign is for a sweep at a hub" in capsys.readouterr().err


def test_submit_rejects_several_values_and_takes_one_list(lab, capsys):
    flags = ["--broker", "amqp://alice:secret@hub/lab"]
    assert main(["submit", "app.yaml", "--set", "x=1,2", *flags]) == 2
    assert "--set x has 2 values; 'roleml sweep --broker' runs each of them" in capsys.readouterr().err
    assert main(["submit", "app.yaml", "--set", "x=[1,2]", *flags]) == 0
    assert list(map(x_of, lab.studies.values())) == [[1, 2]]
