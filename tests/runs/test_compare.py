"""The comparison of recorded runs."""

from __future__ import annotations

import csv
import re
from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

import roleml.essentials as rml
from roleml.cli.main import main
from roleml.library.recorder.entries import Entry
from roleml.runs.compare.comparison import Comparison, Group, Value, compare
from roleml.runs.compare.differences import differences
from roleml.runs.compare.recorded_run import find_runs, name_curves, read_run
from roleml.runs.compare.table import ComparisonTable, to_latex, to_text
from roleml.runs.reading.curves import Curves
from roleml.runs.run import Run
from roleml.shared.yaml_files import save_yaml


def record(folder: Path, curves: Mapping[str, Sequence[float]], config: Any = None) -> Path:
    """Write a run of a server that logged `curves`, and of two clients that logged other losses."""
    folder.mkdir(parents=True)
    steps = range(len(next(iter(curves.values()))))
    entries = [
        *(
            Entry(i, rml.RoleInstanceID("server", "coordinator"), i + 1, {k: v[i] for k, v in curves.items()})
            for i in steps
        ),
        *(
            Entry(i, rml.RoleInstanceID(f"client{client}", "trainer"), i + 1, {"loss": client + i})
            for i in steps
            for client in (1, 2)
        ),
    ]
    (folder / "record.jsonl").write_text("".join(f"{entry.to_json()}\n" for entry in entries))
    if config is not None:
        save_yaml(folder / "config.yaml", config)
    return folder


def config(lr: float, seed: int = 0, **options: Any) -> dict[str, Any]:
    """Return a configuration in which two roles have the same model."""
    model = {"class": "mlp", "constructor_args": {"lr": lr, "seed": seed}}
    trainer = {"class": "epoch", "impl": {"model": model}}
    coordinator = {"class": "coordinator", "options": options, "impl": {"model": model}}
    return {"roles": {"server": {"coordinator": coordinator}, "client.*": {"trainer": trainer}}}


@pytest.fixture
def runs(tmp_path: Path) -> Path:
    """A folder with runs of two learning rates, with two seeds each."""
    for lr, seed, end in ((0.1, 0, 0.6), (0.1, 1, 0.8), (0.02, 0, 0.5), (0.02, 1, 0.5)):
        curves = {"accuracy": [0.1, 0.9, end], "loss": [3.0, 2.0, 1.0]}
        record(tmp_path / "runs" / f"lr={lr},seed={seed}", curves, config(lr, seed))
    return tmp_path / "runs"


def test_runs_that_differ_only_in_their_seeds_are_one_row(
    runs: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(["compare", *map(str, runs.iterdir()), "-m", "accuracy"]) == 0
    assert capsys.readouterr().out.splitlines() == [
        "lr    runs  accuracy     best accuracy",
        "0.02  2     0.50 ± 0.00  0.9000 ± 0.0000",
        "0.1   2     0.70 ± 0.14  0.9000 ± 0.0000",
    ]
    assert (runs / "comparison.png").stat().st_size > 10_000


def test_a_folder_of_runs_means_all_of_them(runs: Path) -> None:
    (runs / "notes.txt").touch()
    assert set(find_runs([runs])) == set(find_runs(runs.iterdir())) == set(runs.glob("lr*"))


def test_the_table_is_written_for_latex_and_as_csv(runs: Path, tmp_path: Path) -> None:
    latex, table, plot = (tmp_path / name for name in ("table.tex", "table.csv", "plot.pdf"))
    files = ["--latex", str(latex), "--csv", str(table), "--plot", str(plot)]
    assert main(["compare", str(runs), "-m", "accuracy", "-m", "trainer.loss", "--last", "2", *files]) == 0
    assert r"lr & runs & accuracy & best accuracy & trainer.loss & best trainer.loss \\" in latex.read_text()
    assert r"0.1 & 2 & $0.800 \pm 0.071$" in latex.read_text()
    with table.open() as file:
        slow, fast = csv.DictReader(file)
    assert (slow["lr"], slow["runs"], slow["accuracy"]) == ("0.02", "2", "0.7")
    assert float(fast["accuracy deviation"]) == pytest.approx(0.02**0.5 / 2)
    assert float(fast["trainer.loss"]) == 3.0  # the mean of the clients
    assert plot.read_bytes().startswith(b"%PDF")


def test_special_characters_of_latex_are_escaped() -> None:
    comparison = Comparison([Group({r"50%_of $x & {y}\z#~^": "a_b"}, [])], [r"50%_of $x & {y}\z#~^"], [])
    header = r"  50\%\_of \$x \& \{y\}\textbackslash{}z\#\textasciitilde{}\textasciicircum{} & runs \\"
    assert header in to_latex(comparison).splitlines()
    assert r"  a\_b & 0 \\" in to_latex(comparison).splitlines()


def test_runs_with_different_metrics_and_lengths_can_be_compared(tmp_path: Path) -> None:
    folders = [
        record(tmp_path / "1", {"accuracy": [0.5, 0.6]}, config(0.1)),
        record(tmp_path / "2", {"accuracy": [0.5, 0.7, 0.9]}, config(0.1, 1)),
        record(tmp_path / "3", {"perplexity": [9.0, 8.0]}, config(0.1, late_weight=0.5)),
    ]
    comparison = compare([read_run(folder) for folder in folders])
    assert comparison.metrics == ["accuracy", "perplexity"]
    first, second = comparison.groups
    assert (first.label, second.label) == ("default", "0.5")
    assert list(first.curve("accuracy")) == [1, 2]  # steps of both runs
    assert first.final("accuracy") == Value(0.75, pytest.approx(0.2121, abs=1e-4))
    assert first.final("perplexity") is second.final("accuracy") is None
    assert second.best("perplexity") == Value(8.0, None)


def test_a_run_that_only_its_clients_test_has_their_numbers_in_its_row(tmp_path: Path) -> None:
    both = record(tmp_path / "both", {"test_accuracy": [0.5], "clients.test_accuracy": [0.6]})
    devices = record(tmp_path / "devices", {"clients.val_loss": [2.0], "clients.test_accuracy": [0.7]})
    comparison = compare([read_run(both), read_run(devices)], ["test_accuracy"])
    assert [group.final("test_accuracy") for group in comparison.groups] == [(0.5, None), (0.7, None)]
    assert comparison.warnings == [
        f"the row of {devices} has clients.test_accuracy, as measured by its clients"
    ]
    assert compare([read_run(devices)]).metrics == ["clients.test_accuracy", "clients.val_loss"]


@pytest.mark.parametrize("second", ["north", "south"])
def test_a_mean_of_runs_on_different_devices_has_a_warning(tmp_path: Path, second: str) -> None:
    runs = []
    for seed, device in enumerate(["north", second]):
        described = Run(
            tmp_path, id=f"r{seed}", state="complete", details={"hub": {"devices": {device: device}}}
        )
        folder = record(tmp_path / str(seed), {"accuracy": [seed]}, config(0.1, seed))
        runs.append(replace(read_run(folder), run=described))
    warning = "the runs r0, r1 are averaged together, but had different sites"
    assert compare(runs).warnings == ([] if second == "north" else [warning])


def test_runs_without_a_configuration_have_the_names_of_their_folders(tmp_path: Path) -> None:
    for name in ("monday", "tuesday"):
        record(tmp_path / name, {"accuracy": [0.5]})
    comparison = compare([read_run(folder) for folder in find_runs([tmp_path])])
    assert [group.label for group in comparison.groups] == ["monday", "tuesday"]
    assert to_text(comparison).splitlines()[1] == "monday   1     0.5000    0.5000"


def test_the_main_metrics_are_those_of_the_server(tmp_path: Path) -> None:
    client, server = rml.RoleInstanceID("client1", "trainer"), rml.RoleInstanceID("server", "coordinator")
    tested = {"accuracy": 0.5, "accuracy.worst": 0.1, "participants": [str(client)], "seconds": 3.0}
    entries = [Entry(1, client, 1, {"loss": 0.7}), Entry(2, server, 1, tested)]
    (tmp_path / "record.jsonl").write_text("".join(f"{entry.to_json()}\n" for entry in entries))
    run = read_run(tmp_path)
    assert run.main == ["accuracy"]
    assert run.curves.keys() >= {"accuracy", "accuracy.worst", "seconds", "trainer.loss"}


def test_lists_of_steps_are_readable(tmp_path: Path) -> None:
    for name, updates in {"1": [], "2": ["delta", {"top-k": {"share": 0.1}}]}.items():
        record(tmp_path / name, {"accuracy": [0.5]}, config(0.1, updates=updates))
    compared = compare([read_run(folder) for folder in find_runs([tmp_path])])
    assert [group.settings for group in compared.groups] == [
        {"updates": "none"},
        {"updates": "delta, top-k(share=0.1)"},
    ]


def test_an_algorithm_with_options_has_a_short_form(tmp_path: Path) -> None:
    for name, algorithm in {"1": "fedavg", "2": {"type": "fedprox", "options": {"mu": 0.1}}}.items():
        record(tmp_path / name, {"accuracy": [0.5]}, config(0.1, algorithm=algorithm))
    comparison = compare([read_run(folder) for folder in find_runs([tmp_path])])
    assert [dict(group.settings) for group in comparison.groups] == [
        {"algorithm": "fedavg"},
        {"algorithm": "fedprox(mu=0.1)"},
    ]


def test_a_best_value_needs_the_direction_of_the_metric(tmp_path: Path) -> None:
    curves = {"loss": [3.0, 2.0, 4.0], "cost": [3.0, 2.0, 4.0], "closs": [3.0, 2.0, 4.0]}
    run = read_run(record(tmp_path / "1", curves, config(0.1, metric="cost", mode="min")))
    header, row = to_text(compare([run], ["loss", "cost", "closs"])).splitlines()
    assert re.split(" {2,}", header)[1:] == ["loss", "best loss", "cost", "best cost", "closs"]
    assert row.split()[1:] == ["4.000", "2.000", "4.000", "2.000", "4.000"]
    assert to_text(compare([run], ["closs:max", "cost:max"])).splitlines()[1].split()[1:] == ["4.000"] * 4


def test_runs_that_cannot_be_compared_are_refused(runs: Path, capsys: pytest.CaptureFixture[str]) -> None:
    for arguments, complaint in (
        ([str(runs / "nowhere")], "there is no folder"),
        ([str(runs.parent / "runs" / "lr=0.1,seed=0"), "-m", "acuracy"], "did you mean 'accuracy'?"),
        ([str(runs), "--plot", str(runs / "plot.jpgg")], "plot.jpgg cannot be written"),
    ):
        assert main(["compare", *arguments]) == 2
        assert complaint in capsys.readouterr().err
    (runs.parent / "empty").mkdir()
    assert main(["compare", str(runs.parent / "empty")]) == 2
    assert "no run has a record.jsonl there" in capsys.readouterr().err


@pytest.mark.parametrize("end", [float("nan"), float("inf")])
def test_a_run_that_has_diverged_does_not_end_with_its_last_good_value(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], end: float
) -> None:
    for lr, seed, losses in (
        (0.1, 0, [3.0, 2.0]),
        (0.9, 0, [1.0, end]),
        (0.9, 1, [end, 1.0]),
        (9, 0, [end] * 2),
    ):
        record(tmp_path / f"{lr},{seed}", {"loss": losses}, config(lr, seed))
    assert main(["compare", str(tmp_path)]) == 0
    assert [line.split() for line in capsys.readouterr().out.splitlines()[1:]] == [
        ["0.1", "1", "2.000", "2.000"],
        ["0.9", "2", "nan", "1.000", "±", "0.000"],
        ["9", "1", "nan", "nan"],
    ]


def test_steps_that_are_repeated_replace_the_earlier_ones() -> None:
    curves, server = Curves(), rml.RoleInstanceID("server", "own")
    for step, loss in ((1, 9.0), (2, 8.0), (3, 7.0), (2, 5.0), (2, 3.0)):
        curves.add(Entry(0, server, step, {"loss": loss}))
    assert name_curves(curves)[0]["loss"] == {1: 9.0, 2: 4.0}


def test_a_continued_run_has_only_its_last_test() -> None:
    curves, server = Curves(), rml.RoleInstanceID("server", "coordinator")
    for begin, end in ((0, 2), (2, 4)):
        curves.add(Entry(0, server, begin, {"steps": end, "participants": []}))
        curves.add(Entry(0, server, end, {"val_loss": 1.0}))
        curves.add(Entry(0, server, end, {"test_loss": 1 / end, "chosen_step": end}))
    found, _ = name_curves(curves)
    assert (found["test_loss"], found["val_loss"]) == ({4: 0.25}, {2: 1.0, 4: 1.0})


def test_a_large_value_does_not_round_the_others_away(tmp_path: Path) -> None:
    losses = {1: (0.31, 0.33), 2: (100.0, 300.0), 3: (0.3512,), 4: (2e-8,), 5: (3e30,)}
    for lr, ends in losses.items():
        for seed, end in enumerate(ends):
            record(tmp_path / f"{lr},{seed}", {"cost": [end]}, config(lr, seed))
    comparison = compare([read_run(folder) for folder in find_runs([tmp_path])])
    cells = [line.split(maxsplit=2)[2] for line in to_text(comparison).splitlines()[1:]]
    assert cells == ["0.320 ± 0.014", "200 ± 141", "0.3512", "2.00e-08", "3.00e+30"]
    assert r"$2.00 \cdot 10^{-8}$" in to_latex(comparison)


@pytest.mark.parametrize(("devices", "rows"), [(("cpu", "cuda:1"), 1), (("phone", "watch"), 2), ((1, 2), 2)])
def test_only_a_device_of_torch_is_the_same_setting(
    tmp_path: Path, devices: tuple[Any, Any], rows: int
) -> None:
    folders = [record(tmp_path / str(i), {"loss": [i]}, config(0.1, device=devices[i])) for i in (0, 1)]
    assert len(compare([read_run(folder) for folder in folders]).groups) == rows


def test_a_metric_does_not_hide_the_setting_of_its_name(tmp_path: Path) -> None:
    folders = [record(tmp_path / str(lr), {"lr": [lr / 2]}, config(lr)) for lr in (1, 2)]
    rows = ComparisonTable(compare([read_run(folder) for folder in folders])).rows()
    assert [(row["lr"], row["final lr"]) for row in rows] == [("1", 0.5), ("2", 1.0)]


@pytest.mark.parametrize("diverged", [float("nan"), float("inf")])
def test_a_client_that_has_diverged_is_left_out_of_the_mean_of_its_step(diverged: float) -> None:
    curves = Curves()
    for client, loss in enumerate([1.0, diverged, 3.0]):
        curves.add(Entry(0, rml.RoleInstanceID(f"client{client}", "trainer"), 1, {"loss": loss}))
    assert list(curves.steps()) == [("trainer", 1, {"loss": 2.0})]


def test_the_algorithms_that_trainers_allow_are_a_column_only_if_they_tell_rows_apart() -> None:
    own, plain = {"algorithm": "my.Own", "algorithms": ["my.Own"]}, {"algorithm": "fedavg", "algorithms": []}
    assert differences([own, plain]) == {"algorithm": ["my.Own", "fedavg"]}
    assert list(differences([own, plain, {**own, "algorithm": "fedavg"}])) == ["algorithm", "algorithms"]
