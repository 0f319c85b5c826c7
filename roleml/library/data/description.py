"""The lines that tell a user how data were understood."""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np

from roleml.library.data.options import PARTS
from roleml.library.data.parts import Parts
from roleml.library.data.schema import Schema
from roleml.library.data.sources import Source, some
from roleml.library.data.tables.source import TableSource
from roleml.library.data.targets import Targets

__all__ = ["aligned", "describe", "plot"]

_PURPOSES = ("to train", "to choose the model", "to test it")
_MOST_CLIENTS = 20
_MOST_CLASSES = 40


def describe(name: str, source: Source, schema: Schema, parts: Parts) -> list[tuple[str, str]]:
    """Return lines about the samples, the clients and the columns, each with its label."""
    sizes = [len(parts.indices(part)) for part in PARTS]
    purposes = ", ".join(
        f"{size:,} {purpose}" for size, purpose in zip(sizes, _PURPOSES, strict=True) if size
    )
    lines = [(name, f"{sum(sizes):,} {source.noun}{_describe_task(schema)}: {purposes}")]
    if parts.clients:
        own = sorted(len(parts.indices("train", client)) for client in range(len(parts.clients)))
        if parts.natural and parts.clients[0] != "0":
            names = f" ({some(parts.clients, 5)})"
        else:
            names = ""
        if own[0] == own[-1]:
            amount = f"{own[0]:,}"
        else:
            amount = f"{own[0]:,} to {own[-1]:,}"
        lines.append(("clients", f"{len(own):,}{names}, with {amount} {source.noun} each"))
    if parts.held_out:
        lines.append(
            ("held out", f"{len(parts.held_out):,} more ({some(parts.held_out, 5)}), which do not train")
        )
    if schema.target:
        if len(schema.target_mean) == 1:
            scale = f", mean {schema.target_mean[0]:,.6g}"
        else:
            scale = ""
        lines.append(("target", some(schema.target) + scale))
    if isinstance(source, TableSource):
        kinds: dict[str, list[str]] = {}
        for each in schema.inputs:
            if each.categories:
                kinds.setdefault("categories", []).append(f"{each.name} ({len(each.categories)})")
            else:
                kinds.setdefault(f"{each.kind}s", []).append(each.name)
        lines.append(("columns", "; ".join(f"{kind}: {some(names)}" for kind, names in kinds.items())))
        gaps = {name: len(source.parts) - source.table.columns[name].filled for name in source.inputs}
        if any(gaps.values()):
            lines.append(("missing", some(f"{count:,} in {name}" for name, count in gaps.items() if count)))
    return lines


def _describe_task(schema: Schema) -> str:
    """Return the phrase about the labels that follows "100 images", such as " of 2 classes (cat, dog)"."""
    count = len(schema.classes)
    classes = f"({some(schema.classes, 10)})"
    if schema.task == "classification":
        return f" of {count:,} class{'es' * (count > 1)} {classes}"
    if schema.task == "multilabel":
        if count > 1:
            return f" with any of {count:,} labels {classes}"
        return " with one label that is present or absent"
    if schema.task == "regression":
        if schema.outputs == 1:
            return " with a number to predict"
        return " with numbers to predict"
    return ""


def plot(targets: Targets, parts: Parts, marks: str) -> list[str]:
    """Return a row for each client: its number of training samples, and a bar for each class."""
    shares = {name: parts.indices("train", at) for at, name in enumerate(parts.clients[:_MOST_CLIENTS])}
    shares = shares or {"all": parts.indices("train")}
    if targets.task == "multilabel":
        labels = targets.y.reshape(len(targets.y), len(targets.classes), -1).max(axis=2)
        counts = np.array([labels[share].sum(axis=0) for share in shares.values()])
    else:
        labels = targets.y if targets.classes else targets.strata
        width = len(targets.classes) or labels.max() + 1
        counted = (labels >= 0) & (labels < width) & (labels != targets.ignored)
        own = (labels[share][counted[share]].astype(int) for share in shares.values())
        counts = np.array([np.bincount(each, minlength=width) for each in own])
    heights = np.ceil(counts / max(counts.max(), 1) * (len(marks) - 1)).astype(int)[:, :_MOST_CLASSES]
    named = 0 < len(targets.classes) <= 10
    if named:
        titles = [name[:8] for name in targets.classes]
        title = " ".join(titles)
    else:
        titles = ["."] * heights.shape[1]
        title = some(targets.classes, 5)
    if targets.task == "regression":
        title = "low to high"
    lines = [("client", f"{'samples':>9}  {title}")]
    for (name, share), row in zip(shares.items(), heights, strict=True):
        bars = (" " * named).join(marks[height] * len(each) for height, each in zip(row, titles, strict=True))
        lines.append((name, f"{len(share):>9,}  {bars}"))
    more = len(parts.clients) - _MOST_CLIENTS
    chart = aligned(lines)
    if more > 0:
        chart.append(f"and {more:,} more")
    return chart


def aligned(lines: Sequence[tuple[str, str]]) -> list[str]:
    """Return labelled lines with their texts below each other."""
    width = max((len(label) for label, _ in lines), default=0)
    return [f"{label:<{width}}  {text}".rstrip() for label, text in lines]
