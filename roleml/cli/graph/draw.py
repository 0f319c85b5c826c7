"""Functions that draw a topology as text, as a Mermaid diagram, and as a Graphviz graph or its SVG."""

from __future__ import annotations

import json
import re
import shutil
import subprocess

from roleml.runs.topology import Edge, Topology
from roleml.shared.usage import CommandError

DOT_TIMEOUT_S = 60.0


def text(topology: Topology) -> str:
    """Draw for terminals: each actor with its roles, and for each role its calls and events."""
    groups = {group.key: group for group in topology.groups}
    lines: list[str] = []

    def place(end: tuple[str, str], here: str) -> str:
        key, role = end
        return role if key == here else groups[key].describe_role(role)

    for group in topology.groups:
        lines.append(group.label)
        rows = [
            (role, cls, [edge for edge in topology.edges if (group.key, role) in _ends_at(edge)])
            for role, cls in group.roles.items()
        ]
        for role, cls, edges in rows:
            lines.append(f"  {role}" + (f"  ({cls})" if cls else ""))
            for edge in edges:
                names = ", ".join(edge.labels)
                if edge.kind == "event":
                    lines.append(f"    receives {names} from {place(edge.source, group.key)}")
                else:
                    lines.append(f"    calls {names} on {place(edge.target, group.key)}")
        lines += [
            f"  relationship {', '.join(map(repr, edge.labels))} refers to {place(edge.target, group.key)}"
            for edge in topology.edges
            if edge.source == (group.key, "")
        ]
    return "\n".join(lines)


def _ends_at(edge: Edge) -> list[tuple[str, str]]:
    """Return the role that an edge is listed under: the caller, or the listener."""
    return [edge.target if edge.kind == "event" else edge.source]


def mermaid(topology: Topology) -> str:
    """Draw for Markdown pages. Calls are plain lines, events are dotted, other relationships are thick."""
    lines = ["flowchart LR"]
    for group in topology.groups:
        if group.roles:
            lines.append(f'  subgraph {_id(group.key)}["{group.label}"]')
            for role, cls in group.roles.items():
                lines.append(f'    {_id(group.key, role)}["{role}' + (f'<br><i>{cls}</i>"]' if cls else '"]'))
            lines.append("  end")
        else:
            lines.append(f'  {_id(group.key)}["{group.label}"]')
    arrows = {"call": "-- {} -->", "event": "-. {} .->", "relationship": "== {} ==>"}
    for edge in topology.edges:
        arrow = arrows[edge.kind].format(f'"{", ".join(edge.labels)}"')
        lines.append(f"  {_id(*edge.source)} {arrow} {_id(*edge.target)}")
    return "\n".join(lines)


def _id(key: str, role: str = "") -> str:
    # an id must not begin with a digit
    return re.sub(r"^(?=\d)|\W", "_", f"{key}__{role}" if role else f"{key}_", flags=re.ASCII)


def dot(topology: Topology) -> str:
    """Draw for Graphviz."""
    lines = [
        "digraph application {",
        '  graph [rankdir=LR, compound=true, fontname="Helvetica", fontsize=11, nodesep=0.25, ranksep=0.9];',
        '  node [shape=box, style="rounded,filled", fillcolor=white, fontname="Helvetica", fontsize=10];',
        '  edge [fontname="Helvetica", fontsize=9, color="#555555", fontcolor="#333333", arrowsize=0.7];',
    ]
    for group in topology.groups:
        lines.append(f"  subgraph cluster_{_id(group.key)} {{")
        lines.append(f"    label={json.dumps(group.label)};")
        lines.append('    style="rounded,filled"; color="#cfd8dc"; fillcolor="#f4f7f9";')
        for role, cls in group.roles.items():
            label = json.dumps(f"{role}\n{cls}" if cls else role)
            lines.append(f"    {_id(group.key, role)} [label={label}];")
        if not group.roles:
            lines.append(f'    {_id(group.key)} [label="", shape=point, style=invis];')
        lines.append("  }")
    styles = {"call": "", "event": ", style=dashed", "relationship": ', color="#9e9e9e"'}
    anchors = {group.key: _id(group.key, next(iter(group.roles), "")) for group in topology.groups}
    for edge in topology.edges:
        key, role = edge.source
        source = _id(key, role) if role else anchors[key]
        tail = "" if role else f", ltail=cluster_{_id(key)}"
        label = json.dumps("\n".join(edge.labels))
        lines.append(f"  {source} -> {_id(*edge.target)} [label={label}{styles[edge.kind]}{tail}];")
    return "\n".join([*lines, "}"])


def svg(topology: Topology) -> str:
    """Draw as SVG. Raises CommandError if Graphviz is not installed, or fails."""
    program = shutil.which("dot")
    if program is None:
        raise CommandError(
            "--format svg needs Graphviz: install it (apt-get install graphviz), or use --format "
            "mermaid, which GitHub and many editors can draw"
        )
    try:
        done = subprocess.run(
            [program, "-Tsvg"],
            input=dot(topology),
            capture_output=True,
            encoding="utf-8",
            timeout=DOT_TIMEOUT_S,
            check=True,
        )
    except subprocess.TimeoutExpired as error:
        raise CommandError(f"Graphviz did not finish within {DOT_TIMEOUT_S:g} s") from error
    except subprocess.CalledProcessError as error:
        raise CommandError(f"Graphviz failed: {error.stderr}") from error
    return done.stdout
