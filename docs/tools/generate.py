"""Write the generated pages of the manual: keys, schema, error codes, API. Run it with `make schema`.

It also writes the marked blocks of the source code that repeat the definitions of options for type checkers.
"""

from __future__ import annotations

import ast
import inspect
import json
import re
from collections.abc import Iterable, Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import api_reference
import method_options
import option_files
import protocol_tables

from roleml.cli.explain.pages import codes, file_name, title
from roleml.core.builders.actor import CONVERTED_KEYS, BaseActorBuilder
from roleml.core.builders.keys import (
    ACTOR,
    ELEMENT_IMPLEMENTATION,
    PRESET,
    ROLE,
    ActorBootstrapSpec,
    json_schema,
)
from roleml.core.builders.value_types import Either, Kind, ListOf, MappingOf, Record
from roleml.core.role.elements import Element, ElementImplementation
from roleml.experiments.device_profiles import DEVICE
from roleml.experiments.keys import LIST, SECTION
from roleml.experiments.short_form.choices.options import STUDY, TRAINING
from roleml.experiments.short_form.choices.tree_options import TREES
from roleml.hub.site_rules.settings import DEVICE_FILE, HUB_FILE
from roleml.legacy import current_path
from roleml.library.architectures import ARCHITECTURES, FEATURES
from roleml.library.architectures.base import is_supported
from roleml.library.conductor.fleet import FLEET
from roleml.library.conductor.types import COUNTED_PROFILE, TEMPLATE
from roleml.names import SHORT_NAMES
from roleml.simulation.sweep.options import SWEEP

DOCS = Path(__file__).resolve().parents[1]

HEAD = """\
# Keys

<!-- written by docs/tools/generate.py from the definitions of the options: edit those, then `make schema` -->

This page lists the keys of each [kind of configuration file](files.md#kinds-of-configuration-file).
The keys of the sections `federated` and `statistics` are in [Options](options.md), and those of an algorithm
or a step are in [Options of methods](method-options.md). A role's `options` are the arguments of its class,
which the [API reference](api.md) has.
`roleml check` finds unknown keys and wrong values in a file:

```console
$ roleml check examples/fedavg/config.yaml
```
"""

SECTIONS = [
    ("An actor", "The top level of [an actor's configuration](files.md#an-actor).", ACTOR),
    ("A role", "An entry of `roles`. If it has only a `class`, write just the dotted name.", ROLE),
    (
        "An element",
        "An entry of a role's `impl`, which defines the objects of this element.",
        ELEMENT_IMPLEMENTATION,
    ),
    ("A preset", "An entry of `element_preset`.", PRESET),
    ("A list of actors", "The top level of a file that lists complete actors.", LIST),
    (
        "A run",
        "The top level of a [run configuration](files.md#the-run-configuration).",
        TEMPLATE,
    ),
    ("Boosted trees", "The `model_args` of the model [`trees`](../train/tables.md).", TREES),
    (
        "An experiment",
        "The section `experiment` of a run, for [simulations](../experiment/faster-simulations.md).",
        SECTION,
    ),
    ("A sweep", "The section `sweep` of a file for a [search](../experiment/sweeps.md#search).", SWEEP),
    (
        "A simulated device",
        "A [simulated device](../experiment/virtual-clock.md#simulated-devices): an entry of `devices`.",
        DEVICE,
    ),
    ("A fleet", "The section `fleet` of a run, for `roleml submit`.", FLEET),
    ("A site", "The file of [`roleml join`](../deploy/site-owner.md).", DEVICE_FILE),
    (
        "A hub",
        "The file of `roleml hub`. It also takes the keys of a site from `broker` to "
        "`proxy`, and applies them to the servers of runs.",
        replace(HUB_FILE, fields={k: v for k, v in HUB_FILE.fields.items() if k not in DEVICE_FILE.fields}),
    ),
]

#: the page of an error in the repository; conf.py copies them into the manual
PAGE = "../../roleml/cli/explain/pages/{}"

#: letter of a code -> heading
AUDIENCES = {
    "R": "Between roles",
    "C": "In configuration",
    "M": "In messaging",
    "D": "In deployment and simulation",
    "L": "In the command line",
    "B": "At the broker",
}


def keys() -> str:
    """Return the tables of all keys, as Markdown."""
    return HEAD + "".join(section(*each) for each in SECTIONS) + short_names()


def short_names() -> str:
    """Return the table of short names, as Markdown."""
    head = "\n## Short names\n\nYou can use these instead of the dotted names of classes and functions.\n\n"
    rows = []
    for short_name, dotted in SHORT_NAMES.items():
        module, _, name = dotted.rpartition(".")
        file = current_path(module).replace(".", "/") + ".py"
        rows.append(f"| `{short_name}` | [`{name}`](../../{file}) |")
    return f"{head}| name | class or function |\n|---|---|\n" + "\n".join(rows) + "\n"


def section(title: str, introduction: str, record: Record) -> str:
    rows = list(dict.fromkeys(key_rows(record)))
    ignored = [f"`{name}`" for name in record.fields if name not in record.usual]
    text = f"\n## {title}\n\n{introduction}\n\n| key | meaning |\n|---|---|\n" + "\n".join(rows) + "\n"
    if ignored:
        text += f"\nKeys of older configurations, which have no effect: {', '.join(ignored)}.\n"
    return text


def key_rows(record: Record, prefix: str = "") -> Iterator[str]:
    """Yield a row for each key, and for the keys within its value unless these have their own section."""
    with_section = {each.name for _, _, each in SECTIONS}
    for name in record.usual:
        yield f"| `{prefix}{name}` | {described(record, name)} |"
        for inner in records_within(record.fields[name].kind):
            if inner.name not in with_section:
                yield from key_rows(inner, f"{prefix}{name}.")


def records_within(kind: Kind) -> Iterator[Record]:
    """Yield the mappings with known keys that a value of this kind can be or contain."""
    if isinstance(kind, Record):
        yield kind
    elif isinstance(kind, ListOf):
        yield from records_within(kind.item)
    elif isinstance(kind, MappingOf):
        yield from records_within(kind.value)
    elif isinstance(kind, Either):
        for alternative in kind.kinds:
            yield from records_within(alternative)


def described(record: Record, name: str) -> str:
    field = record.fields[name]
    text = re.sub(r"[|<]", r"\\\g<0>", field.description)
    if field.required:
        return f"**required**: {text}"
    if field.default in (None, ""):
        return text
    default = api_reference.with_public_names(json.dumps(field.default))
    return f"{text} (default: `{default}`)"


def run_schema() -> dict[str, Any]:
    """Return the JSON Schema of a run configuration, with its section `experiment`."""
    actor = json_schema()
    experiment = replace(TEMPLATE.fields["experiment"], kind=SECTION)
    short = replace(experiment, kind=TRAINING, description="federated learning in shorthand")
    study = replace(experiment, kind=STUDY, description="statistics of tables in shorthand")
    return {
        "$schema": actor["$schema"],
        "title": "RoleML run configuration",
        **replace(
            TEMPLATE,
            fields={**TEMPLATE.fields, "experiment": experiment, "federated": short, "statistics": study},
        ).definition(),
        "$defs": actor["$defs"]
        | {
            each.name: each.definition()
            for each in (COUNTED_PROFILE, STUDY, SECTION, DEVICE, FLEET, TRAINING)
        },
    }


def error_codes() -> str:
    """Return the tables of all errors, as Markdown. Codes with the same page share a row."""
    tables = []
    for letter, audience in AUDIENCES.items():
        links_by_title: dict[str, list[str]] = {}
        for code in codes():
            if code[4] == letter:
                link = f"[{code}]({PAGE.format(file_name(code))})"
                links_by_title.setdefault(title(code), []).append(link)
        rows = "".join(f"| {', '.join(links)} | {meaning} |\n" for meaning, links in links_by_title.items())
        tables.append(f"### {audience}\n\n| code | meaning |\n|---|---|\n{rows}")
    return "\n".join(tables)


def declared(cls: type) -> dict[str, str]:
    """Return the type of each field of a class, as it is written in the source."""
    types = {}
    for line in ast.parse(inspect.getsource(cls)).body[0].body:
        if isinstance(line, ast.AnnAssign):
            annotated = ast.unparse(line.annotation).startswith("Annotated[")
            types[line.target.id] = ast.unparse(
                line.annotation.slice.elts[0] if annotated else line.annotation
            )
    return types


def element_overloads() -> Iterator[str]:
    """Yield the lines of the two signatures of `Element`."""
    types = declared(Element)
    _, *names = inspect.signature(Element).parameters
    for first in (("self", "cls: type[T] | Callable[..., T]"), ("self: Element[Any]", "cls: Any")):
        parameters = [*first, *(f"{name}: {types[name]} = ..." for name in names)]
        yield from ("@overload", "def __init__(", *(f"    {each}," for each in parameters), ") -> None: ...")


def element_dictionaries() -> Iterator[str]:
    """Yield the lines of the TypedDicts for an element's configuration."""
    parsed = {
        key: re.sub(r"Callable\[.*", "Function", text.removesuffix(" | None")).replace("Mapping", "dict")
        for key, text in zip(
            ELEMENT_IMPLEMENTATION.fields, declared(ElementImplementation).values(), strict=True
        )
    }
    written = {key: re.sub(r"(Function|Strategy)$", r"\1 | str", text) for key, text in parsed.items()}
    written["constructor"] += " | ObjectSpec"
    for name, types, stage in (
        ("ElementImplementationSpec", written, "which may refer to classes and functions by name"),
        ("ParsedElementImplementationSpec", parsed, "after the named objects have replaced their names"),
    ):
        yield f"#: An element's configuration, {stage}."
        yield from (f"{name} = TypedDict(", f'    "{name}",', "    {")
        yield from (f'        "{key}": {text},' for key, text in types.items())
        yield from ("    },", "    total=False,", ")")


def builder_attributes() -> Iterator[str]:
    """Yield the declarations of the attributes that the keys of an actor become. Programs may edit them."""
    wider = {"Mapping": "dict", "Sequence": "list", "ComponentSpec": "Any", "LogConsoleType": "str"}
    wider |= {"LogFormat": "str", "ElementPresetSpec": "Mapping[str, Any]"}
    for key, text in declared(ActorBootstrapSpec).items():
        if key not in CONVERTED_KEYS and not hasattr(BaseActorBuilder, key):
            text = re.sub(r"\w+", lambda word: wider.get(word[0], word[0]), text)
            optional = ACTOR.fields[key].initial() is None and text != "Any"
            yield f"{key}: {text}{' | None' if optional else ''}"


def with_block(name: str, lines: Iterable[str]) -> dict[Path, str]:
    """Return a file of `roleml/core` with these lines between its marks `# begin of` and `# end of`."""
    path = DOCS.parent / "roleml" / "core" / name
    before, begin, indent, after = re.split(
        r"(?m)^(( *)# begin of .*\n)(?:.*\n)*?(?= *# end of )", path.read_text(encoding="utf-8")
    )
    return {path: before + begin + "".join(f"{indent}{line}\n" for line in lines) + after}


def feature_table() -> str:
    """Return the table of the options that each architecture supports."""
    rows = [["option", "name in `supports`", *(f"`{name}`" for name in ARCHITECTURES)]]
    rows.append(["---"] * len(rows[0]))
    for name, text in FEATURES.items():
        works = ["yes" if is_supported(each, name) else "" for each in ARCHITECTURES.values()]
        rows.append([text, f"`{name}`", *works])
    return "".join(f"| {' | '.join(row)} |\n" for row in rows)


def with_tables(name: str, *tables: str) -> dict[Path, str]:
    """Return a page of the manual with one of these texts between each `begin of` and its `end of`."""
    page = (DOCS / name).read_text(encoding="utf-8")
    marked = re.compile(r"(?s)(<!-- begin of .*?\n).*?(<!-- end of )")
    texts = iter(tables)
    return {DOCS / name: marked.sub(lambda marks: f"{marks[1]}\n{next(texts)}\n{marks[2]}", page)}


def files() -> dict[Path, str]:
    """Return the content of each generated file."""
    return {
        DOCS / "reference/keys.md": keys(),
        **with_tables("reference/troubleshooting.md", error_codes()),
        **with_tables("reference/rounds.md", feature_table()),
        **with_tables("reference/protocol.md", protocol_tables.queues(), protocol_tables.type_tags()),
        **api_reference.files(),
        DOCS / "actor.schema.json": json.dumps(json_schema(), indent=2) + "\n",
        DOCS / "run.schema.json": json.dumps(run_schema(), indent=2) + "\n",
        **method_options.files(),
        **option_files.files(),
        **with_block("role/elements.py", element_overloads()),
        **with_block("builders/element.py", element_dictionaries()),
        **with_block("builders/actor.py", builder_attributes()),
    }


if __name__ == "__main__":
    for path, text in files().items():
        path.parent.mkdir(exist_ok=True)
        path.write_text(text, encoding="utf-8")
