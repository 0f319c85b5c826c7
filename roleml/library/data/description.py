"""The lines that tell a user how data were understood."""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np

from roleml.library.data.common.options import PARTS
from roleml.library.data.common.schema import Schema
from roleml.library.data.common.source import Source
from roleml.library.data.common.strings import some
from roleml.library.data.splits.parts import Parts
from roleml.library.data.splits.targets import Targets

_PURPOSES = ("training", "validation", "test")
_MAX_CLIENTS = 20
_MAX_CLASSES = 40


def describe(name: str, source: Source, schema: Schema, parts: Parts) -> list[tuple[str, str]]:
    """Summarise the split sizes, clients, target and columns of some data as `(heading, text)` pairs.

    `name`, such as the file name, is the heading of the first line.
    """
    sizes = [len(parts.indices(part)) for part in PARTS]
    purposes = ", ".join(
        f"{size:,} {purpose}" for size, purpose in zip(sizes, _PURPOSES, strict=True) if size
    )
    lines = [(name, f"{sum(sizes):,} {source.noun}{_describe_task(schema)}: {purposes}")]
    if parts.clients:
        client_sizes = sorted(len(parts.indices("train", client)) for client in range(len(parts.clients)))
        if parts.has_names:
            names = f" ({some(parts.names, 5)})"
        else:
            names = ""
        if client_sizes[0] == client_sizes[-1]:
            amount = f"{client_sizes[0]:,}"
        else:
            amount = f"{client_sizes[0]:,} to {client_sizes[-1]:,}"
        noun = f"training {source.noun}" if any(sizes[1:]) else source.noun
        lines.append(("clients", f"{len(client_sizes):,}{names}, with {amount} {noun} each"))
    if parts.empty:
        lines.append(("excluded", f"{some(parts.empty, 5)} (no usable {source.noun})"))
    if parts.held_out:
        lines.append(
            (
                "held out",
                f"{len(parts.held_out):,} more ({some(parts.held_out, 5)}), used only for evaluation",
            )
        )
    if schema.target:
        if len(schema.target_mean) == 1:
            scale = f", mean {schema.target_mean[0]:,.6g}"
        else:
            scale = ""
        lines.append(("target", some(schema.target) + scale))
    return lines + source.describe_inputs(schema)


def _describe_task(schema: Schema) -> str:
    """Return the phrase about the labels that follows "100 images", such as " in 2 classes (cat, dog)"."""
    count = len(schema.classes)
    classes = f"({some(schema.classes, 10)})"
    if schema.task == "classification":
        return f" in {count:,} class{'es' * (count > 1)} {classes}"
    if schema.task == "multilabel":
        if count > 1:
            return f" with any of {count:,} labels {classes}"
        return " with one label that is present or absent"
    if schema.reconstructs:
        return " to reconstruct"
    if schema.task == "regression":
        if schema.outputs == 1:
            return " with a numeric target"
        return " with numeric targets"
    return ""


def plot(targets: Targets, parts: Parts, marks: str) -> list[str]:
    """Draw the label distribution of each client's training samples as a text chart, and return its lines.

    `marks` has the characters for the bar heights, from empty to full. At most 20 clients are shown.
    """
    names = parts.names[:_MAX_CLIENTS]
    shares = {name: parts.indices("train", at) for at, name in enumerate(names)}
    shares = shares or {"all": parts.indices("train")}
    if targets.task == "multilabel":
        everything = np.arange(len(targets.y))
        labels = targets.y if targets.counts is None else targets.counts.channel_means(everything) > 0
        labels = labels.reshape(len(labels), len(targets.classes), -1).max(axis=2)
        counts = np.array([labels[share].sum(axis=0) for share in shares.values()])
    elif targets.classes:
        counts = np.array([targets.class_counts(share, len(targets.classes)) for share in shares.values()])
    else:
        width = targets.strata.max() + 1
        counts = np.array([np.bincount(targets.strata[share], minlength=width) for share in shares.values()])
    heights = np.ceil(counts / max(counts.max(), 1) * (len(marks) - 1)).astype(int)[:, :_MAX_CLASSES]
    shows_names = 0 < len(targets.classes) <= 10
    if shows_names:
        titles = [name[:8] for name in targets.classes]
        title = " ".join(titles)
    else:
        titles = ["."] * heights.shape[1]
        title = some(targets.classes, 5)
    if targets.task == "regression":
        title = "target, from low to high"
    lines = [("client", f"{'samples':>9}  {title}")]
    for (name, share), row in zip(shares.items(), heights, strict=True):
        bars = (" " * shows_names).join(
            marks[height] * len(each) for height, each in zip(row, titles, strict=True)
        )
        lines.append((name, f"{len(share):>9,}  {bars}"))
    more = len(parts.clients) - _MAX_CLIENTS
    chart = aligned(lines)
    if more > 0:
        chart.append(f"and {more:,} more")
    return chart


def aligned(lines: Sequence[tuple[str, str]]) -> list[str]:
    """Format `(heading, text)` pairs as lines with two aligned columns."""
    width = max((len(label) for label, _ in lines), default=0)
    return [f"{label:<{width}}  {text}".rstrip() for label, text in lines]
