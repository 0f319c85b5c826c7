"""Invented logs with the faults of live devices, and a plain pandas version of the options for them."""

from __future__ import annotations

import numpy as np
import pandas as pd

COLUMNS = ["time", "heat", "mode", "load", "state"]
HEADER = ",".join(COLUMNS) + "\n"


def clean_log(rows, seed=0, step="1min", start="2026-01-01"):
    """Return regular readings. `load` counts the rows, so a window shows where it was cut."""
    random = np.random.default_rng(seed)
    heat = random.normal(60, 8, rows).round(2)
    return pd.DataFrame(
        {
            "time": pd.date_range(start, periods=rows, freq=step),
            "heat": heat,
            "mode": random.choice(["eco", "boost"], rows),
            "load": np.arange(rows) + 0.5,
            "state": np.where(heat > 60, "worn", "fine"),
        }
    )


def lines_of(table):
    return table.to_csv(index=False, header=False, lineterminator="\n").splitlines(keepends=True)


def faulty_lines(random, rows):
    """Return the lines of a log with holes, jitter, copies, empty cells, rows dated 1970 and torn lines."""
    table = clean_log(rows, int(random.integers(1000)))
    steps = random.choice(
        [20, 60, 120, 240, 360, 420, 3000], rows, p=[0.2, 0.74, 0.03, 0.01, 0.01, 0.005, 0.005]
    )
    seconds = np.cumsum(steps) + random.integers(-8, 9, rows)
    table["time"] = pd.Timestamp("2026-01-01") + pd.to_timedelta(seconds, "s")
    for number, row in enumerate(random.choice(rows - 5, 4, replace=False)):
        table.loc[row, "time"] = pd.Timestamp("1970-01-01") + pd.Timedelta(hours=number)
    table["load"] = random.normal(20, 4, rows).round(3)
    for name in COLUMNS[1:]:
        table[name] = table[name].mask(random.random(rows) < 0.03)
    table.loc[random.choice(rows, 5), "heat"] = 65535
    lines = lines_of(table.loc[table.index.repeat(1 + (random.random(rows) < 0.01))])
    for row, cut in zip(random.choice(len(lines) - 3, 3, replace=False), (7, 15, 24), strict=True):
        lines[row] = lines[row][:cut] + random.choice(["", "\n"])
    if random.random() < 0.5:
        lines[-1] = lines[-1][: random.integers(5, len(lines[-1]))]
    return "".join(lines).splitlines(keepends=True)


def good_rows(lines):
    """Return the rows of the lines that are whole. The index has each row's number in the file."""
    whole = {at: line[:-1].split(",") for at, line in enumerate(lines) if line.endswith("\n")}
    whole = {at: cells for at, cells in whole.items() if len(cells) == len(COLUMNS)}
    table = pd.DataFrame.from_dict(whole, "index", columns=COLUMNS).replace("", np.nan)
    table["time"] = pd.to_datetime(table["time"], format="%Y-%m-%d %H:%M:%S", errors="coerce")
    return table.dropna(subset="time").astype({"heat": float, "load": float})


def on_grid(table, step):
    """Resample one series with pandas. `stretch` counts its gaps, and `row` is each step's last reading."""
    table = table.sort_values("time", kind="stable").assign(row=lambda rows: rows.index)
    is_after_gap = table["time"].dt.floor(step).diff() > 6 * pd.Timedelta(step)
    how = {"heat": "mean", "mode": "last", "load": "mean", "state": "last", "row": "last"}
    stretches = [
        rows.resample(step, on="time", origin="epoch").agg(how).assign(stretch=number)
        for number, rows in table.groupby(is_after_gap.cumsum())
    ]
    return pd.concat(stretches).reset_index()
