from __future__ import annotations

import csv
from pathlib import Path

import pytest
from matplotlib.figure import Figure

from roleml.cli.demo.plot import plot_metrics
from roleml.cli.demo.report import RoundRecord, RoundWriter, read_rounds, write_csv
from roleml.core.context import RoleInstanceID
from roleml.library.recorder.entries import Entry

RECORDS = [
    RoundRecord(1, 0.5, 2.0, ("client1",), 0.1),
    RoundRecord(2, 0.75, 1.0, ("client1", "client2"), 0.2),
]


def test_the_table_has_all_records(tmp_path: Path) -> None:
    write_csv(tmp_path / "metrics.csv", RECORDS)
    with (tmp_path / "metrics.csv").open(encoding="utf-8", newline="") as file:
        rows = list(csv.DictReader(file))
    assert [row["round"] for row in rows] == ["1", "2"]
    assert [float(row["accuracy"]) for row in rows] == [0.5, 0.75]
    assert rows[1]["participants"].split() == ["client1", "client2"]


def test_rounds_and_participants_are_written_in_order(tmp_path: Path) -> None:
    (tmp_path / "metrics.jsonl").write_text("an earlier run\n")
    values = {"accuracy": 0.5, "loss": 2.0, "seconds": 0.1, "participants": ["c10/trainer", "c2/trainer"]}
    writer = RoundWriter()
    for step in (0, 2, 1):
        writer.write(Entry(0.0, RoleInstanceID("server", "coordinator"), step, values), tmp_path, ())
    assert read_rounds(tmp_path) == [RoundRecord(step, 0.5, 2.0, ("c2", "c10"), 0.1) for step in (1, 2)]


def test_a_plot_can_have_a_single_round(tmp_path: Path) -> None:
    for records in (RECORDS, RECORDS[:1]):
        plot_metrics(tmp_path / "metrics.png", records, "a subtitle")
        assert (tmp_path / "metrics.png").read_bytes().startswith(b"\x89PNG")


def test_the_plot_has_both_curves_with_their_last_values(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    saved: list[Figure] = []
    monkeypatch.setattr(Figure, "savefig", lambda figure, _: saved.append(figure))
    records = [RoundRecord(n, n / 4, 2 / n, (), 0) for n in (1, 2)]
    plot_metrics(tmp_path / "plot.png", records, "five clients")
    (figure,) = saved
    assert [
        (axes.get_title("left"), axes.get_xlabel(), list(axes.lines[0].get_ydata()), axes.texts[0].get_text())
        for axes in figure.axes
    ] == [("test accuracy", "round", [0.25, 0.5], "0.5000"), ("test loss", "round", [2, 1], "1.0000")]
    assert [axes.get_ylim() for axes in figure.axes] == [(0.2, 1), (0, 2.1)]
    assert all(tick % 1 == 0 for tick in figure.axes[0].get_xticks())
    assert [each.get_text() for each in figure.texts] == [
        "Federated averaging on handwritten digits",
        "five clients",
    ]
