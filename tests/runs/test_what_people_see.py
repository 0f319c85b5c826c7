"""Tables, plots and reports show what the user wrote, and each number under its own name."""

from __future__ import annotations

import csv
import re
from pathlib import Path

import pytest

from roleml import federated, runs
from roleml.cli.main import main
from roleml.core.context import RoleInstanceID
from roleml.library.recorder.entries import Entry
from roleml.library.recorder.progress import Tracker
from roleml.runs.compare.recorded_run import read_run
from roleml.runs.finding import runs_in
from roleml.runs.input_files import with_moved_paths
from roleml.runs.listing import table
from roleml.runs.run import Run
from tests.runs.application import simulate

pytestmark = pytest.mark.usefixtures("project")

ROLES = """
import roleml.essentials as rml

class Trainer(rml.Role):
    metrics = rml.Metrics()

    @rml.Task(expand=True)
    def train(self, _):
        for step in (1, 2):
            self.metrics.log(step, loss=1 / step)

class Server(rml.Role):
    @rml.Task(expand=True)
    def run(self, _):
        for task in self.call_task_group(self.ctx.relationships.get_relationship_view("client"), "train").values():
            task.result()
        return {"accuracy": 0.9, "loss": 0.125}
"""  # noqa: E501
OWN = """
profiles: [{name: server}, {name: client, count: CLIENTS}]
roles: {server: {boss: seen_roles.Server}, client.*: {trainer: seen_roles.Trainer}}
relationship_rules: {server: {client: client.*/trainer}}
experiment: {commands: [call server/boss run]}
"""


def train(**options):
    return federated.train("mlp", "digits", **{"clients": 2, "rounds": 1, "quiet": True, **options})


@pytest.mark.parametrize("clients", [1, 3])
def test_a_training_loss_does_not_take_the_name_of_the_result(clients):
    Path("seen_roles.py").write_text(ROLES)
    Path("own.yaml").write_text(OWN.replace("CLIENTS", str(clients)))
    folder = simulate("own").folder
    (row,) = runs.compare().rows()
    assert (row["accuracy"], row["loss"], row["trainer.loss"]) == (0.9, 0.125, 0.5)
    assert runs.compare().comparison.curves == ["trainer.loss"]
    assert read_run(folder).logged("loss") == {1: 1.0, 2: 0.5}


def test_tables_have_the_options_that_were_written():
    train()
    train(clients=3, epochs=2)
    assert [list(row.items())[:3] for row in runs.compare().rows()] == [
        [("epochs", "1"), ("clients", "2"), ("runs", 1)],
        [("epochs", "2"), ("clients", "3"), ("runs", 1)],
    ]
    assert re.findall(r"\w+=\S+", table(runs_in())) == ["epochs=1", "clients=2", "epochs=2", "clients=3"]
    for run in runs_in():  # as earlier versions have stored them
        del run.details["options"]
        run.save()
    assert sorted(runs.compare().comparison.settings) == ["clients", "num_epochs"]


def write_rows(file, count=60):
    file.parent.mkdir(exist_ok=True)
    file.write_text("x,y,kind\n" + "".join(f"{n % 7},{n % 5},{'ab'[n % 7 > 3]}\n" for n in range(count)))


@pytest.mark.extra
def test_other_data_under_the_same_name_are_a_column():
    for count, lr in ((60, 0.1), (70, 0.2)):
        write_rows(Path("rows.csv"), count)
        federated.train("mlp", "rows.csv", target="kind", clients=2, rounds=1, lr=lr, quiet=True)
    assert list(runs.compare().comparison.settings) == ["lr", "data_checksum"]


def test_a_module_that_no_run_uses_does_not_divide_the_seeds(project, monkeypatch):
    train(seed=0)
    Path("seen_plots.py").write_text("def draw(): ...\n")
    monkeypatch.syspath_prepend(project)
    __import__("seen_plots")
    train(seed=1)
    assert [row["runs"] for row in runs.compare().rows()] == [2]


def test_the_table_has_the_test_and_the_plot_the_validation():
    train(rounds=3)
    assert main(["compare", "--plot", "plot.svg", "--csv", "table.csv"]) == 0
    drawn = set(re.findall(r"\b(?:test|validation)[ _]\w+|\bround\b(?= -->)", Path("plot.svg").read_text()))
    assert drawn == {"validation accuracy", "validation loss", "round"}
    assert "test_accuracy" in next(csv.reader(Path("table.csv").read_text().splitlines()))


def test_a_report_begins_with_its_subject_and_shows_equal_results_once():
    page = (train(alpha=0.5, scores=["confusion"], algorithm="fedadam").folder / "report.html").read_text()
    subject = dict(re.findall("<dt>(.*?)</dt><dd>(.*?)</dd>", page.partition("<h2>")[0]))
    assert subject == {
        "model": "mlp",
        "data": "digits, clients=2, alpha=0.5",
        "architecture": "server",
        "algorithm": "fedadam",
    }
    assert len(re.findall(r"</b>(?:clients\.)?test_accuracy", page)) == 1
    assert len(re.findall(r"test_accuracy<small>95% CI: 0\.\d+ to 0\.\d+", page)) == 1
    assert len(re.findall("<h3>confusion matrix[^<]* test data", page)) == 1


def test_the_report_of_a_complete_configuration_has_its_subject_too():
    page = (simulate("digits").folder / "report.html").read_text()
    subject = dict(re.findall("<dt>(.*?)</dt><dd>(.*?)</dd>", page.partition("<h2>")[0]))
    assert subject == {"model": "mlp", "data": "digits", "algorithm": "fedavg"}


def test_a_notebook_shows_the_result_and_the_curves_of_a_run():
    run = train(rounds=3)
    html = run._repr_html_()
    assert f"accuracy {run.result['test_accuracy']:.3f}" in html
    assert f"val_accuracy, last {run.metrics[-1]['val_accuracy']:.4g}" in html
    assert [len(set(line.split())) for line in re.findall('points="([^"]*)', html)] == [3, 3]


def test_people_see_rounds_from_1_and_the_key_keeps_its_value(capsys):
    run = simulate("digits", metric="loss", mode="max")
    assert run.result["round"] == 0
    assert re.search(r", round 1\b", capsys.readouterr().out)
    assert re.findall(r"round (\d) test result", (run.folder / "logs.jsonl").read_text()) == ["1", "2"]


@pytest.mark.parametrize("rounds", [5, 100, 3000])
def test_the_curve_of_a_display_covers_the_whole_run(rounds):
    tracker = Tracker()
    for step in range(1, rounds + 1):
        tracker.add(Entry(time=float(step), source=RoleInstanceID("a", "b"), step=step, values={"x": step}))
    count = min(rounds, 12)
    even = [1 + (rounds - 1) * i / (count - 1) for i in range(count)]
    curve = tracker.now().curve("x", 12)
    assert (curve[0], curve[-1]) == (1, rounds)
    assert curve == pytest.approx(even, abs=rounds / 32)


@pytest.mark.extra
@pytest.mark.parametrize(("change", "code"), [("", 0), ("more rows", 2), ("another file", 2)])
def test_a_renamed_folder_resumes_with_the_same_data(project, monkeypatch, change, code):
    def resume(folder, data, rounds):
        monkeypatch.chdir(folder)
        options = f"model: mlp, data: {data}, target: kind, clients: 2, rounds: {rounds}"
        Path("study.yaml").write_text(f"federated: {{{options}}}")
        return main(["simulate", "study.yaml", "-q", "--checkpoint", "saved", "--resume"])

    write_rows(project / "old/rows.csv")
    assert resume(project / "old", "rows.csv", 1) == 0
    monkeypatch.chdir(project)
    new, data = (
        (project / "old").rename(project / "new"),
        "other.csv" if change == "another file" else "rows.csv",
    )
    write_rows(new / data, 60 if not change else 61)
    assert resume(new, data, 2) == code
    assert [len(Run.read(each.folder).resumed) for each in runs_in()] == [1 if code == 0 else 0]


def test_another_file_of_the_same_name_is_not_taken_for_a_moved_one(project):
    write_rows(project / "old/first.npz")
    before, now = ({"model": {"file": str(project / name)}} for name in ("old/first.npz", "first.npz"))
    for count, right in ((61, before), (60, now)):
        write_rows(project / "first.npz", count)
        assert with_moved_paths(before, now, [project]) == right


def test_data_without_a_checksum_move_only_with_their_study(project):
    before, now = ({"dataset": {"source": str(project / name / "rows.csv")}} for name in ("v1", "v2"))
    assert with_moved_paths(before, now, [project]) == now
    assert with_moved_paths(before, now, [project], has_checksum=False) == before
    assert with_moved_paths(before, now, [project / "v2"], has_checksum=False) == now
