"""Every option that names a column, a field or a layer has its effect, and reports a name without a match.

The options come from their declarations. A new one fails here until it has a case, or is in `WITHOUT_NAMES`.
"""

from __future__ import annotations

import inspect
import re
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any

import datasets
import numpy as np
import pandas as pd
import pytest
import torch
from torch import nn

from roleml import federated
from roleml.experiments.short_form.choices.options import STUDY, TRAINING
from roleml.library.algorithms.registry import ALGORITHMS
from roleml.library.data import read
from roleml.library.data.common.options import DataOptions
from roleml.library.frameworks.hugging_face.model import PretrainedModel
from roleml.shared.errors import RoleMLError
from tests.federated.chat_models import instructions, write_language_model
from tests.federated.photos import write_photos

pytestmark = pytest.mark.extra

#: options whose description has one of the words, but whose value is not such a name
WITHOUT_NAMES = {"header", "quantiles", "model_args"}
#: options that are rejected without `window` or `target: false`, which only tables can have
NEED_OTHERS = {"series", "anomalies"}
UNKNOWN = "nowhere"

ROW = np.arange(60)
TABLE = {"dose": ROW, "a": ROW % 10, "b": ROW * 7 % 12, "target": np.sin(ROW)}


def options_with_names() -> list[str]:
    """Return the options whose description mentions a column, a field or a layer."""
    described = [(name, each.description) for form in (TRAINING, STUDY) for name, each in form.fields.items()]
    for function in (PretrainedModel.build_model, *(each.__init__ for each in ALGORITHMS.values())):
        described += re.findall(
            r"^    (\w+): (.*(?:\n {8}.*)*)", inspect.getdoc(function) or "", re.MULTILINE
        )
    found = {name for name, text in described if re.search(r"\b(column|field|layer)s?\b", text)}
    return sorted(found - WITHOUT_NAMES)


def train(model: Any, data: Any, **options: Any) -> federated.Trained:
    return federated.train(model, data, **{"rounds": 1, "clients": 1, "quiet": True} | options)


def trained_on(data: Any = TABLE, **options: Any) -> list[tuple[Any, Any]]:
    """Run a training, and return the inputs and the targets that each client's model has got."""
    seen = []

    def fit(model: Any, batches: Any) -> None:
        x, y = next(iter(batches))
        seen.append((x.numpy(), y.numpy().ravel()))

    whole = {"test": 0, "validation": 0, "batch_size": 60, "shuffle": False, "clients": 1}
    unscaled = {"normalize": False, "task": "regression", "scale_target": False}
    options = whole | unscaled | options
    train(nn.Sequential(nn.Flatten(), nn.LazyLinear(1)), data, fit=fit, **options)
    return seen


def inputs_are(names: list[str], **options: Any) -> bool:
    return np.array_equal(trained_on(**options)[-1][0], np.column_stack([TABLE[name] for name in names]))


def split_values(option: str, name: str) -> tuple[set[int], set[int]]:
    """Return the values of a column in the rows that are trained on, and in the others."""
    rows = trained_on(test=0.3, columns=["dose"], **{option: name})[-1][0][:, 0].astype(int)
    return set(TABLE[name][rows]), set(np.delete(TABLE[name], rows))


def check_target(name: str) -> bool:
    return np.array_equal(trained_on(target=name)[-1][1], TABLE[name])


def check_columns(name: str) -> bool:
    return inputs_are(["dose", name], columns=["dose", name])


def check_ignore(name: str) -> bool:
    return inputs_are([each for each in ("dose", "a", "b") if each != name], ignore=[name])


def check_rename(name: str) -> bool:
    x = trained_on(rename={name: {0: 99}})[-1][0]
    return list(x[0] == 99) == [each == name for each in ("dose", "a", "b")]


def check_valid(name: str) -> bool:
    x = trained_on(valid={name: [0, 8]})[-1][0]
    return list(x.max(axis=0) == 8) == [each == name for each in ("dose", "a", "b")]


def check_types(name: str) -> bool:
    return bool(trained_on(types={name: "category"})[-1][0].shape[1] == 2 + len(set(TABLE[name])))


def check_schema(name: str) -> bool:
    schema = read(TABLE, columns=["dose"]).schema.to_dict()
    schema["inputs"][0]["name"] = name
    return inputs_are([name], schema=schema)


def check_by(name: str) -> bool:
    clients = {tuple(x[:, 0]) for x, _ in trained_on(by=name, clients=None)}
    return clients >= {tuple(ROW[TABLE[name] == value]) for value in TABLE[name]}


def check_group(name: str) -> bool:
    trained, tested = split_values("group", name)
    return bool(tested) and trained.isdisjoint(tested)


def check_time_column(name: str) -> bool:
    trained, tested = split_values("time_column", name)
    return max(trained) < min(tested)


def check_series(name: str) -> bool:
    rows = trained_on(window=2, columns=["dose"], series=name)[-1][0][:, :, 0].astype(int)
    return len(rows) > 0 and np.array_equal(TABLE[name][rows[:, 0]], TABLE[name][rows[:, 1]])


def check_anomalies(name: str) -> bool:
    table = {"level": TABLE["target"], "a": ROW % 2, "b": ROW // 2 % 2}
    run = train("mlp", table, target=False, anomalies=name)
    inputs = {column.name for column in run.data.schema.inputs}
    return inputs == table.keys() - {name} and "clients.test_auc" in run.result


def check_files(name: str) -> bool:
    write_photos(Path("photos"))
    table = {"a": "0/00.png", "b": "1/08.png", "target": TABLE["target"]}
    pd.DataFrame(table).to_csv("photos/list.csv", index=False)
    x = trained_on("photos/list.csv", files=name, size=2)[-1][0]
    return bool(x.mean((0, 2, 3)).argmax() == "ab".index(name))


def check_text(name: str) -> bool:
    model = write_language_model(Path("tiny").absolute())
    rows = [{"a": row["instruction"], "b": row["output"]} for row in instructions(0)]
    loss = train(model, rows, text=name, task="text").result["test_loss"]
    return bool(loss == train(model, [{"text": row[name]} for row in rows]).result["test_loss"])


def check_layers(name: str) -> bool:
    layers = {"o_proj", {"a": "q_proj", "b": "up_proj"}.get(name, name)}
    model = write_language_model(Path("tiny").absolute())
    run = train(model, instructions(0), text="output", task="text", model_args={"layers": sorted(layers)})
    return set(re.findall(r"(\w+)\.lora_A", " ".join(run.model.state_dict()))) == layers


def check_local(name: str) -> bool:
    model = nn.Sequential()
    model.add_module("a", nn.Linear(3, 3))
    model.add_module("b", nn.Linear(3, 1))
    algorithm = {"type": "fedbn", "options": {"local": [name]}}
    run = train(model, TABLE, clients=2, algorithm=algorithm, scale_target=False)
    first, second = (
        federated.load(run.folder, model, client=f"client{at}").model.state_dict() for at in (1, 2)
    )
    return {key for key in first if not torch.equal(first[key], second[key])} == {
        f"{name}.weight",
        f"{name}.bias",
    }


def check_ranges(name: str) -> bool:
    study = federated.statistics(TABLE, clients=2, ranges={name: [-300, 300]}, quiet=True)
    return [each for each in TABLE if study.study["columns"][each]["edges"][0] == -300] == [name]


def other_sources() -> Iterator[Any]:
    """Yield each kind of data that is not a plain table."""
    x, y = write_photos(Path("classes"))
    yield "classes"
    yield x, y
    yield pd.DataFrame(TABLE), ROW % 2
    yield torch.utils.data.StackDataset(image=x, label=y)
    yield [torch.utils.data.StackDataset(x, y)]
    files = sorted(map(str, Path("classes").glob("*/*")))
    yield datasets.Dataset.from_dict({"image": files, "label": y}).cast_column("image", datasets.Image())


def complaints_of(run: Callable[[], Any], caplog: Any) -> str:
    """Return the error of a run, or else its warnings."""
    caplog.clear()
    try:
        run()
    except RoleMLError as error:
        return str(error)
    return "\n".join(each.getMessage() for each in caplog.records if each.levelname == "WARNING")


@pytest.mark.first_rows(6)
@pytest.mark.parametrize("option", options_with_names())
def test_a_name_changes_the_run_and_one_without_a_match_is_reported(option: str, caplog: Any) -> None:
    check = globals()[f"check_{option}"]
    assert check("a")
    assert check("b")
    assert UNKNOWN in complaints_of(partial(check, UNKNOWN), caplog)
    if hasattr(DataOptions, option) and option not in {"schema", *NEED_OTHERS}:
        forms = {
            "columns": [UNKNOWN],
            "ignore": [UNKNOWN],
            "types": {UNKNOWN: "number"},
            "rename": {UNKNOWN: "c"},
            "valid": {UNKNOWN: [0, 1]},
        }
        unknown = {option: forms.get(option, UNKNOWN)}
        runs = [partial(train, "mlp", source, size=2) for source in other_sources()]
        runs.append(partial(train, "trees", TABLE))
        runs.append(partial(train, "mlp", TABLE, schema=read(TABLE).schema.to_dict()))
        if option in STUDY.fields:
            runs.append(partial(federated.statistics, TABLE, clients=2, quiet=True))
        for number, run in enumerate(runs):
            assert UNKNOWN in complaints_of(partial(run, **unknown), caplog), number


def test_the_declarations_lead_to_every_case() -> None:
    assert {f"check_{name}" for name in options_with_names()} == {
        name for name in globals() if name.startswith("check_")
    }


def test_the_fields_of_a_dataset_are_chosen_by_their_names() -> None:
    fields = [TABLE[name].astype(np.float32)[:, None] for name in ("dose", "a", "b")]
    for column, target in ((0, 1), (2, 0)):
        x, y = trained_on(torch.utils.data.StackDataset(*fields), columns=[column], target=target)[-1]
        np.testing.assert_array_equal(np.c_[x, y], np.c_[fields[column], fields[target]])


def test_a_column_that_is_both_chosen_and_ignored_is_reported(caplog: Any) -> None:
    assert "'ignore'" in complaints_of(partial(train, "mlp", TABLE, columns=["a", "b"], ignore=["a"]), caplog)
