"""Generate the files that repeat the declarations of options. `generate.py` writes them.

They are the reference page, the keyword arguments for type checkers, and the facts that `roleml.runs` needs.
"""

from __future__ import annotations

import json
import re
import textwrap
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from types import NoneType
from typing import Any, Literal, get_args, get_origin

from roleml.core.builders.value_types import Record
from roleml.experiments.keys import SECTION
from roleml.experiments.short_form.choices.options import STUDY, TRAINING, SimulatedConsent, Training
from roleml.library.architectures import ARCHITECTURES
from roleml.library.statistics.options import StatisticsOptions
from roleml.shared.options import DeclaredOption, HelpGroup, declared_options, union_members

ROOT = Path(__file__).resolve().parents[2]
NOTICE = (
    "written by docs/tools/option_files.py from the options' declarations: edit those, then `make schema`"
)

PAGE_HEAD = f"""\
# Options

<!-- {NOTICE} -->

This page lists the options of `federated.train`, of [the architectures](#architectures), and of
[`federated.statistics`](#statistics). Algorithms, mergers, steps and schedules have
[options of their own](method-options.md).
Run the examples from top to bottom, in the folder of the repository.

```python
from roleml import federated

run = federated.train("mlp", "digits", rounds=2, per_round=5)
```

An option has the same name everywhere: `per_round=5` in Python, `--per-round 5` on the command line, and
`per_round: 5` in the section `federated` of a file. `None` selects the default. Editors complete the options,
and type checkers find wrong names and types. Both functions also take `output`, the folder of the run, and
`quiet`, which prints only warnings.

`roleml compare` treats runs as repetitions if they differ only in their seed, or in options that are marked
*not compared*. With `hub`, a run takes place [on real sites](../deploy/from-python.md), and a note names its
options that are marked *only simulated*.

The examples that use PyTorch need the extra `torch`.
"""

TRAINING_EXAMPLES = {
    HelpGroup.USUAL: 'federated.train("mlp", "digits", clients=4, rounds=2, algorithm="fedadam", seed=1)',
    HelpGroup.MODEL: """
        from torch import nn

        linear = {"in_features": 64, "out_features": 10}
        first = federated.train(nn.Linear, "digits", rounds=2, model_args=linear, loss="cross-entropy")
        federated.train(nn.Linear, "digits", rounds=2, model_args=linear, start_from=first)
        """,
    HelpGroup.ROUNDS: 'federated.train("mlp", "digits", rounds=2, per_round=0.5, epochs=2, updates="int8")',
    HelpGroup.DIVIDING: 'federated.train("mlp", "digits", rounds=2, clients=5, alpha=0.3)',
    HelpGroup.TESTING: 'federated.train("mlp", "digits", rounds=3, test=0.3, metric="f1", patience=2)',
    HelpGroup.PRIVACY: 'federated.train("mlp", "digits", rounds=2, clients=50, epsilon=8, clip=0.5)',
    HelpGroup.READING: 'federated.train("mlp", "digits", rounds=2, task="classification", normalize=True)',
    HelpGroup.TABLES: """
        federated.train("mlp", "examples/clinics", rounds=2, target="readmitted", ignore=["glucose", "bmi"])
        """,
    HelpGroup.SERIES: """
        import math

        readings = [{"hour": hour, "load": math.sin(hour / 4)} for hour in range(300)]
        federated.train("mlp", readings, rounds=2, target="load", time_column="hour", window=24, horizon=6)
        """,
    HelpGroup.IMAGES: """
        from pathlib import Path

        from PIL import Image

        for label, brightness in (("night", 0), ("day", 200)):  # a folder for each class
            Path("skies", label).mkdir(parents=True, exist_ok=True)
            for i in range(40):
                Image.new("L", (64, 48), brightness + i).save(f"skies/{label}/{i}.png")

        federated.train("mlp", "skies", rounds=2, clients=2, size=16, grey=True)
        """,
    HelpGroup.DEVICES: 'federated.train("mlp", "digits", rounds=2, devices="phone", clock="virtual")',
    HelpGroup.RUNNING: """
        federated.train("mlp", "digits", rounds=2, checkpoint="saved")
        federated.train("mlp", "digits", rounds=4, checkpoint="saved", resume=True)  # rounds 3 and 4
        """,
    HelpGroup.OUTPUT: 'federated.train("mlp", "digits", rounds=2, track="tensorboard", output="tracked")',
}

ARCHITECTURE_EXAMPLES = {
    "hierarchy": {"aggregators": 2, "steps": 2},
    "async": {"buffer": 3, "max_staleness": 4},
    "gossip": {"graph": "random", "degree": 3},
}

STATISTICS_EXAMPLES = {
    HelpGroup.USUAL: 'federated.statistics("examples/clinics", bins=20, quantiles=[0.1, 0.5, 0.9])',
    HelpGroup.ROUNDS: 'federated.statistics("examples/clinics", updates="secure-sum")',
    HelpGroup.DIVIDING: 'federated.statistics("examples/clinics/north.csv", by="ward")',
    HelpGroup.PRIVACY: 'federated.statistics("examples/clinics", min_count=10, each=False)',
    HelpGroup.READING: 'federated.statistics("examples/clinics", target="readmitted", task="classification")',
    HelpGroup.TABLES: 'federated.statistics("examples/clinics", columns=["age", "bmi"], missing=[-999])',
    HelpGroup.RUNNING: 'federated.statistics("examples/clinics", workers=1)',
}

KEYWORDS_HEAD = f'''\
"""The keyword arguments of `train` and `statistics`, for editors and type checkers."""

# {NOTICE}

from __future__ import annotations

import os
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Literal, Protocol, SupportsFloat, SupportsIndex, TypedDict

from roleml.library.algorithms import Algorithm
from roleml.library.architectures import Architecture

type FilePath = str | os.PathLike[str]
# the protocols admit NumPy's numbers
type Integer = int | SupportsIndex
type Number = float | SupportsFloat


class TorchDevice(Protocol):
    """A `torch.device`."""

    @property
    def type(self) -> str:
        """The kind of device, such as cuda."""


class Array(Protocol):
    """A NumPy array, which a call may pass in place of a list."""

    def tolist(self) -> Any:
        """Return the items as a list of Python values."""
'''

FACTS_HEAD = f'''\
"""The facts about options that comparisons of runs need.

The options are declared in `roleml.experiments`, which is a higher layer, so this package has a copy.
"""

# {NOTICE}

from __future__ import annotations
'''


def files() -> dict[Path, str]:
    """Return the content of each file that is generated from the options."""
    return {
        ROOT / "docs/reference/options.md": reference_page(),
        ROOT / "roleml/federated/keyword_arguments.py": keyword_arguments(),
        ROOT / "roleml/runs/option_facts.py": option_facts(),
    }


def reference_page() -> str:
    """Return the page that lists the options in groups, with an example for each group."""
    page = PAGE_HEAD + "\n## Training\n" + group_sections(TRAINING, TRAINING_EXAMPLES)
    page += "\n## Architectures\n\nThe other [architectures](../methods/architectures.md) have no options.\n"
    for name, cls in ARCHITECTURES.items():
        rows = [architecture_row(cls, declared) for declared in declared_options(cls)]
        if rows:
            value = json.dumps({"type": name, "options": ARCHITECTURE_EXAMPLES[name]})
            call = 'federated.train("mlp", "digits", rounds=2, architecture=architecture)'
            page += section(f"`{name}`", f"architecture = {value}\n{call}", rows)
    return page + "\n## Statistics\n" + group_sections(STUDY, STATISTICS_EXAMPLES)


def group_sections(record: Record, examples: Mapping[HelpGroup, str]) -> str:
    """Return a section for each help group that has options in the record."""
    text = ""
    for group in HelpGroup:
        rows = []
        for name, field in record.fields.items():
            if field.option.group is group:
                mark = "" if field.option.changes_results else " (*not compared*)"
                if not field.option.on_sites:
                    mark += " (*only simulated*)"
                rows.append(row(name, field.description + mark, field.default, field.option.describe_range()))
        if rows:
            text += section(group.value.capitalize(), examples[group], rows)
    return text


def architecture_row(cls: type, declared: DeclaredOption) -> str:
    valid = declared.option.describe_range()
    if get_origin(declared.annotation) is Literal:
        valid = ", ".join(f"`{choice}`" for choice in get_args(declared.annotation))
    return row(declared.name, declared.option.description, getattr(cls, declared.name), valid)


def section(title: str, example: str, rows: Iterable[str]) -> str:
    code = textwrap.dedent(example).strip()
    table = "| option | meaning | default | range |\n|---|---|---|---|\n" + "".join(rows)
    return f"\n### {title}\n\n```python\n{code}\n```\n\n{table}"


def row(name: str, description: str, default: Any, valid: str) -> str:
    meaning = re.sub(r"[|<]", r"\\\g<0>", description)
    shown_default = "" if default is None else f"`{source_of(default)}`"
    return f"| `{name}` | {meaning} | {shown_default} | {valid} |\n"


def source_of(value: Any) -> str:
    """Return a value as the formatter writes it in Python."""
    return json.dumps(value) if isinstance(value, str) else repr(value)


def keyword_arguments() -> str:
    """Return the module with a TypedDict for the `**options` of each function."""
    return (
        KEYWORDS_HEAD
        + typed_dict("train", TRAINING, [Training])
        + typed_dict("statistics", STUDY, [Training, StatisticsOptions, SimulatedConsent])
    )


def typed_dict(function: str, record: Record, declaring_classes: Iterable[type]) -> str:
    """Return the source of the TypedDict for a function. A later class overrides an earlier one's options."""
    declarations = {each.name: each for cls in declaring_classes for each in declared_options(cls)}
    text = f"\n\nclass {function.capitalize()}Keywords(TypedDict, total=False):\n"
    text += f'    """The options of `federated.{function}`. None selects the default."""\n\n'
    for name, field in record.fields.items():
        if name in ("model", "data"):  # ordinary parameters
            continue
        annotation = field.option.python_type or argument_type(declarations[name].annotation)
        if annotation != "Any":
            annotation += " | None"
        default = "" if field.default is None else f" (default: {field.default})"
        docstring = textwrap.fill(f'"""{field.description}{default}."""', 104, break_on_hyphens=False)
        text += textwrap.indent(f"{name}: {annotation}\n{docstring}\n", "    ")
    return text


def argument_type(annotation: Any) -> str:
    """Return the source of the type that a call may pass, without None.

    It is wider than the annotation, since `train` converts tuples, and NumPy's arrays and numbers.
    """
    members = union_members(annotation)
    if len(members) > 1:
        return " | ".join(argument_type(member) for member in members if member is not NoneType)
    origin = get_origin(annotation)
    arguments = get_args(annotation)
    if origin is Literal:
        return f"Literal[{', '.join(map(source_of, arguments))}]"
    if origin in (list, Sequence):
        return f"Sequence[{argument_type(arguments[0])}] | Array"
    if origin in (dict, Mapping):
        return f"Mapping[{', '.join(map(argument_type, arguments))}]"
    return {Any: "Any", bool: "bool", str: "str", int: "Integer", float: "Number"}[annotation]


def option_facts() -> str:
    """Return the module that tells comparisons which options to ignore, and which ones old runs lack."""
    text = FACTS_HEAD
    for prefix, subject, fields in (
        ("TRAINING", "options of `train` and `statistics`", {**STUDY.fields, **TRAINING.fields}),
        ("EXPERIMENT", "keys of the section `experiment`", SECTION.fields),
    ):
        text += f"\n#: the {subject} that do not change results\n{prefix}_NOT_COMPARED = (\n"
        for name, field in fields.items():
            if not field.option.changes_results:
                text += f'    "{name}",\n'
        text += f")\n#: the {subject} that old runs lack, with the values to assume\n"
        text += f"{prefix}_ABSENT_IN_OLD_RUNS = {{\n"
        for name, field in fields.items():
            if field.option.absent_in_old_runs:
                text += f'    "{name}": {source_of(field.default)},\n'
        text += "}\n"
    return text
