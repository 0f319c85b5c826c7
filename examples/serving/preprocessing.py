"""The preprocessing of a run on a table, with pandas and without RoleML."""

from __future__ import annotations

import re
import unicodedata

import numpy as np
import pandas as pd

SUPPORTED = {"rename", "missing", "valid", "delimiter", "encoding", "columns", "normalize"}
SUPPORTED |= {"window", "series", "group", "by", "time_column"}
IRRELEVANT = {"batch_size", "size", "grey", "horizon", "reconstruct", "anomaly_quantile", "latest"}
MISSING = {
    "",
    *"n/a n.a. <na> nan nat null ? \\n #n/a #na #nv #div/0! #value! #ref! #name? #num! #null!".split(),
}
NOT_A_NUMBER = {"na", "none", "-", "--", "–", "—", ".", "..", "inf", "-inf", "infinity", "-infinity"}
BOOLEANS = {"yes": "true", "on": "true", "no": "false", "off": "false"}
PUNCTUATION = str.maketrans("‘’“”–—", "''\"\"--")


def preprocess(file, description, scales=None):
    options = description["options"]
    reject_other_steps(description)
    if description["schema"].get("reconstructs") and scales is None:
        raise ValueError("pass a client's scales from calibration.json")
    table = read_renamed(file, options)
    markers = options.get("missing", [])
    markers = {text_of(marker).lower() for marker in (markers if isinstance(markers, list) else [markers])}
    window = options.get("window")
    if window:
        table, series, stretches = sort_series(table, options, markers)
    ranges = {column_key(name): ends for name, ends in options.get("valid", {}).items()}
    features = []
    for column in description["schema"]["inputs"]:
        if column_key(column["name"]) not in table:
            raise ValueError(f"{file} has no column {column['name']!r}")
        cells = table[column_key(column["name"])]
        cells = cells.mask(cells.str.lower().isin(MISSING | markers), "")
        if column["kind"] == "category":
            if window:
                cells = cells.mask(cells == "").groupby(series).ffill().fillna("")
            cells = cells.map(closest, names=column["categories"])
            features += [cells == category for category in column["categories"]]
            continue
        mean, std = scales[column["name"]] if scales else (column["mean"], column["std"])
        if column_key(column["name"]) in ranges:
            low, high = ranges[column_key(column["name"])]
            values = pd.to_numeric(cells, errors="coerce")
            cells = cells.where(values.clip(low, high) == values, "")
        numbers = numbers_in(cells, column["kind"], markers)
        numbers = (numbers.groupby(series).ffill() if window else numbers).fillna(mean)
        if options.get("normalize", True):
            numbers = (numbers - mean) / (std or 1)
        features.append(numbers)
    rows = np.column_stack(features).astype(np.float32)
    if not window:
        return rows
    ends = np.flatnonzero(stretches.groupby(stretches).cumcount() >= window - 1)
    if not len(ends):
        raise ValueError(f"a window needs {window} rows of one series without a gap")
    return rows[ends[:, None] + np.arange(1 - window, 1)]


def sort_series(table, options, markers):
    """Return the rows by series and time, each row's series, and its stretch without a gap."""
    names = [options.get(option) for option in ("group", "series")]
    keys = [column_key(name) for name in names if name not in (None, "file")]
    keys += [key for key in [column_key(options.get("by"))] if key in table]
    time = pd.Series(range(len(table)))
    if "time_column" in options:
        cells = table[column_key(options["time_column"])]
        has_numbers = pd.to_numeric(cells, errors="coerce").notna().any()
        time = numbers_in(cells, "number" if has_numbers else "date", markers)
    table = table[time.notna() & (table[keys] != "").all(axis=1)]
    series = table.groupby(keys, sort=False).ngroup() if keys else 0
    order = pd.DataFrame({"series": series, "time": time[table.index]}).sort_values(["series", "time"])
    steps = order.groupby("series")["time"].diff()
    usual = steps.where(steps > 0).groupby(order["series"]).transform("median")
    continues = (steps > 0) & (steps <= 5.001 * usual)
    return table.loc[order.index], order["series"], (~continues).cumsum()


def reject_other_steps(description):
    steps = set(description["options"]) - SUPPORTED - IRRELEVANT
    steps |= {column["kind"] for column in description["schema"]["inputs"]} - {"number", "date", "category"}
    if description["options"].get("calibrate") == "client":
        steps.remove("calibrate")
    if "reader" in (description.get("short_form") or {}).get("federated", {}):
        steps.add("reader")
    for style in description.get("styles", {}).values():
        if style.get("unit"):
            steps.add("unit")
        if style.get("decimal") == ",":
            steps.add("decimal")
    if steps:
        raise ValueError(f"this function cannot apply: {', '.join(sorted(steps))}")


def read_renamed(file, options):
    with open(file, encoding=options.get("encoding", "utf-8")) as lines:
        delimiter = options.get("delimiter") or max(",;\t|", key=lines.readline().count)
    table = pd.read_csv(
        file, sep=delimiter, encoding=options.get("encoding"), dtype=str, keep_default_na=False
    )
    table = table.fillna("").map(text_of).rename(columns=column_key)
    rename = [(column_key(name), new) for name, new in options.get("rename", {}).items()]
    table = table.rename(columns={name: column_key(new) for name, new in rename if not isinstance(new, dict)})
    for name, values in rename:
        if isinstance(values, dict) and name in table:
            new = {text_of(old): text_of(value) for old, value in values.items()}
            table[name] = [new.get(closest(cell, new), cell) for cell in table[name]]
    return table


def numbers_in(cells, kind, markers):
    cells = cells.mask(cells.str.lower().isin({"", *NOT_A_NUMBER}))
    if kind == "date":
        dates = pd.to_datetime(cells, format="ISO8601", utc=True)
        return (dates - pd.Timestamp("1970", tz="UTC")) / pd.Timedelta(days=1)
    numbers = cells.astype(float)
    return numbers.mask(numbers.isin(pd.to_numeric(list(markers), errors="coerce")))


def closest(cell, names):
    """Return the name that a cell spells, as `Cat` spells `cat` and `1.0` spells `1`, or None."""
    if cell in names:
        return cell
    spellings = {value_key(name): name for name in names}
    return spellings.get(value_key(cell)) or spellings.get(value_key(cell.removesuffix(".")))


def value_key(text):
    if re.fullmatch(r"\d+(\.0+)?", text):
        return str(int(text.partition(".")[0]))
    text = unicodedata.normalize("NFKC", text).translate(PUNCTUATION).casefold()
    return BOOLEANS.get(text, text)


def column_key(name):
    return re.sub(r"(?<=\w)[ _-]+(?=\w)", " ", text_of(name).casefold())


def text_of(value):
    if isinstance(value, float) and value.is_integer():
        value = int(value)
    return "" if value is None else " ".join(unicodedata.normalize("NFC", str(value)).split())
