"""Random hierarchies of roles, with what each call must return according to a plain loop."""

from __future__ import annotations

import functools
import random
from dataclasses import dataclass, field
from typing import Any

import roleml.essentials as rml

#: how a method is written -> its decorator, and its parameters after the caller
STYLES = {
    "declared expanded": ("@rml.Task(expand=True, checkpoint={checkpoint})", "a, b=7"),
    "declared with dicts": ("@rml.Task(checkpoint={checkpoint})", "args, payloads"),
    "same": ("", "a, b=7"),
    "reordered": ("", "b=7, a=None"),
    "extended": ("", "a, b=7, verbose=False"),
    "keywords": ("", "*, a, b=7"),
    "decorated": ("@logged", "a, b=7"),
    "dicts": ("", "args, payloads"),
    "renamed dicts": ("", "first, second"),
    "star": ("", "*given, **keywords"),
}
WITH_DICTS = ("declared with dicts", "dicts", "renamed dicts")
#: the nearest declaration -> the styles of the next method
FOLLOWERS = {
    "": [*["declared expanded"] * 4, "declared with dicts"],
    "declared expanded": list(STYLES),
    "declared with dicts": ["declared expanded", *WITH_DICTS, "star"],
}
VALUES = (0, 2.5, "text", None, [1], {}, {"weight": 1}, {"weight": 2, "bias": {}})


@dataclass
class Channel:
    """A task of a hierarchy: a call of it, and what the call must do."""

    name: str
    args: dict[str, Any]
    payloads: dict[str, Any]
    #: the number of each class that has run, with the values that it has got, the subclass first
    result: list[Any] = field(default_factory=list)
    saves: bool = False
    announced: frozenset[str] | None = None


def logged(method):
    @functools.wraps(method)
    def wrapper(*given, **keywords):
        return method(*given, **keywords)

    return wrapper


def build_hierarchy(seed: int, base: type, channel_count: int = 8) -> tuple[type, list[Channel]]:
    """Return a subclass of `base`, and its tasks."""
    rng = random.Random(seed)
    bodies: list[list[str]] = [[] for _ in range(rng.randint(2, 6))]
    channels = [_add_channel(rng, f"work{number}", bodies) for number in range(channel_count)]
    names = {"rml": rml, "logged": logged, "Base": base, "__name__": __name__}
    exec(_write_classes(rng, bodies), names)
    return names["Final"], channels


def _write_classes(rng: random.Random, bodies: list[list[str]]) -> str:
    """Return classes that come in the reverse order of `bodies` in the MRO: mixins, chains and diamonds."""
    lines, parent, siblings = [], "Base", []
    for level, body in enumerate(bodies):
        kind = rng.choice(["mixin", "sibling", "child"]) if level else "child"
        bases = {"mixin": [], "sibling": [parent], "child": [*siblings, parent]}[kind]
        lines += [f"class Level{level}({', '.join(bases)}):", "    pass", *body]
        if kind == "child":
            parent, siblings = f"Level{level}", []
        else:
            siblings.insert(0, f"Level{level}")
    lines += [f"class Final({', '.join([*siblings, parent])}):", "    trains_in_groups = True"]
    return "\n".join(lines)


def _add_channel(rng: random.Random, name: str, bodies: list[list[str]]) -> Channel:
    """Add a task and its overrides to the bodies of the classes, the oldest first."""
    a, b = rng.choice(VALUES), rng.choice(VALUES)
    args, payloads = rng.choice([({"a": a, "b": b}, {}), ({"b": b}, {"a": a}), ({"a": a}, {})])
    channel = Channel(name, args, payloads)
    declaration = parent = ""
    levels = []
    for level, body in enumerate(bodies):
        if level and rng.random() < 0.2:
            continue
        style = rng.choice(FOLLOWERS[declaration])
        if style.startswith("declared"):
            declaration, channel.saves = style, rng.random() < 0.5
        has_values = style not in (*WITH_DICTS, "star")
        changes = has_values and rng.random() < 0.4
        body += _write_method(rng, name, level, style, parent, saves=channel.saves, changes=changes)
        levels.append((level, style, changes))
        channel.announced = (
            frozenset(["a", "b", *["verbose"] * (style == "extended")]) if has_values else None
        )
        if style != "star":
            parent = style

    values = {"b": 7, **args, **payloads}
    for level, style, changes in reversed(levels):
        channel.result.append([level] if style == "star" else [level, values["a"], values["b"]])
        if changes:
            values = {"a": {"from": level}, "b": {"was": values["b"]}}
    return channel


def _write_method(
    rng: random.Random, name: str, level: int, style: str, parent: str, *, saves: bool, changes: bool
) -> list[str]:
    """Return a method that notes its values, and calls its parent in one of the ways that this allows."""
    decorator, parameters = STYLES[style]
    lines = [decorator.format(checkpoint=saves), f"def {name}(self, caller, {parameters}):"]
    if style == "star":
        lines.append(f"    seen = [{level}]")
        calls = [parameters]
    elif style in WITH_DICTS:
        first, second = parameters.split(", ")
        lines.append(f"    entries = {{'b': 7, **{first}, **{second}}}")
        lines.append(f"    seen = [{level}, entries['a'], entries['b']]")
        calls = [parameters]
    else:
        lines.append(f"    seen = [{level}, a, b]")
        if changes:
            lines.append(f"    a, b = {{'from': {level}}}, {{'was': b}}")
        calls = ["{'a': a}, {'b': b}"]
        if parent not in WITH_DICTS:
            calls.append("a=a, b=b")
            if not style.startswith("declared") and parent != "keywords":
                calls += ["b, a" if parent == "reordered" else "a, b"] * 3
    inherited = f"super().{name}(caller, {rng.choice(calls)})" if level else "[]"
    lines.append(f"    return [seen, *{inherited}]")
    return [f"    {line}" for line in lines]
