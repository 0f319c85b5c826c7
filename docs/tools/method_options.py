"""The page with the options of each method that has a name, such as `fedadam` or `top-k`.

An option is a parameter of the method's class. Its meaning is in the section `Args` of the constructor's
docstring, or in the field's `Option`.
"""

from __future__ import annotations

import dataclasses
import inspect
import json
import re
from pathlib import Path
from typing import Any

from definitions import ROOT, first_sentence

from roleml.experiments.short_form.choices.methods import ROBUST
from roleml.library.algorithms import ALGORITHMS
from roleml.library.data.generic.samplers import BUILTIN_SAMPLERS
from roleml.library.mergers.server import OPTIMIZERS
from roleml.library.rounds.decays import DECAYS
from roleml.library.updates.pipeline import STEPS
from roleml.shared.importing import as_class
from roleml.shared.options import declared_options

HEAD = """\
# Options of methods

<!-- written by docs/tools/method_options.py from the methods' classes: edit those, then `make schema` -->

This page lists the methods that you can choose by name, with their options. Other pages have the options of
[architectures](options.md#architectures), of
[the division among clients](options.md#dividing-the-data-among-clients), of
[the selection of clients](rounds.md#options-of-the-coordinator), of
[boosted trees](keys.md#boosted-trees) and of [pretrained models](../train/fine-tuning.md#options).
The optimisers `sgd`, `adam` and `adamw` take the arguments of their classes in torch.
"""

#: the title of a section -> its introduction, and its classes by name
KINDS: dict[str, tuple[str, dict[str, type]]] = {
    "Algorithms": (
        "Choose [an algorithm](../methods/algorithms.md) as in "
        "`algorithm: {type: fedprox, options: {mu: 0.1}}`.",
        ALGORITHMS,
    ),
    "Server optimisers": (
        "Choose [a server optimiser](../methods/algorithms.md#server-optimisers) as in "
        "`algorithm: {type: fedadam, options: {tau: 0.01}}`. A round's `direction` is the merged model minus "
        "the server's model `x`. `m` is the momentum of the directions, and `v` their second moment.",
        OPTIMIZERS,
    ),
    "Mergers": (
        "Choose [a merger](../methods/algorithms.md#mergers) as in `merger: {type: krum, options: {f: 2}}`. "
        "The default, `average`, has no options.",
        {name: as_class(name) for name in ROBUST},
    ),
    "Steps": (
        "List [steps](../methods/compression.md) as in `updates: [delta, {top-k: {share: 0.05}}, int8]`.",
        STEPS,
    ),
    "Schedules": (
        "Choose [a schedule](../train/schedules.md) as in `lr: {type: cosine, options: {start: 0.1}}`. "
        "`federated.train` and the shorthand fill in the run's `rounds`.",
        DECAYS,
    ),
    "Models": (
        "Set these as in `model_args: {hidden: [64, 64]}`. `federated.train` and the shorthand take the "
        "numbers of inputs and outputs, the task and the scale from the data.",
        {"mlp": as_class("mlp")},
    ),
    "Samplers": (
        "A [`DatasetPointView`](api/workload.md) takes a sampler's name as `index_sampler`, and its options "
        "as `index_sampler_options`.",
        BUILTIN_SAMPLERS,
    ),
}


def meanings_of(cls: type) -> dict[str, str]:
    """Return the meaning of each parameter that a class, or else one of its bases, describes."""
    if dataclasses.is_dataclass(cls):
        return {each.name: f"{each.option.description}." for each in declared_options(cls)}
    meanings = {}
    for base in reversed(cls.__mro__):
        docstring = base.__init__.__doc__ or ""
        section = inspect.cleandoc(docstring.partition("Args:")[2].split("\n\n")[0])
        for name, text in re.findall(r"(?m)^(\w+): (.*(?:\n .*)*)", section):
            meanings[name] = " ".join(text.split())
    return meanings


def shown_default(value: Any) -> str:
    """Return a parameter's default as a configuration writes it."""
    if value is inspect.Parameter.empty:
        return "**required**"
    return "" if value is None else f"`{json.dumps(value)}`"


def method_section(name: str, cls: type) -> str:
    """Return the section of one method. Raises ValueError if an option is not described."""
    meanings = meanings_of(cls)
    rows = ""
    for option, parameter in inspect.signature(cls).parameters.items():
        if option == "source":  # the dataset, which a sampler gets from its view
            continue
        if option not in meanings:
            raise ValueError(f"the option {option!r} of {name} is not described; add it under 'Args:'")
        meaning = meanings[option].replace("|", r"\|")
        rows += f"| `{option}` | {shown_default(parameter.default)} | {meaning} |\n"
    text = f"\n### `{name}`\n\n{first_sentence(cls.__doc__)}"
    if not rows:
        return f"{text} There are no options.\n"
    return f"{text}\n\n| option | default | meaning |\n|---|---|---|\n{rows}"


def files() -> dict[Path, str]:
    """Return the content of the generated page."""
    page = HEAD
    for title, (introduction, classes) in KINDS.items():
        page += f"\n## {title}\n\n{introduction}\n"
        page += "".join(method_section(name, cls) for name, cls in classes.items())
    return {ROOT / "docs/reference/method-options.md": page}
