"""The model of boosted trees."""

from __future__ import annotations

import json
import logging
import os
from collections.abc import Mapping, Sequence
from pathlib import Path
from types import MappingProxyType
from typing import IO, Any

import numpy as np

from roleml.core.logs import warn_once
from roleml.library.analytics.integers import Array
from roleml.library.analytics.search import Columns
from roleml.library.data.common.options import DataOptions
from roleml.library.data.common.reader_tools import Quoting, extra
from roleml.library.data.common.strings import key_of, some
from roleml.library.data.reader_choice import open_source
from roleml.library.data.splits.targets import positions
from roleml.library.data.tables.far_values import ColumnScales
from roleml.library.data.tables.formats import as_rows, with_index
from roleml.library.data.tables.table_source import TableSource
from roleml.library.models.arrays import as_labels
from roleml.library.trees.export import from_xgboost, to_xgboost
from roleml.library.trees.problem import Problem
from roleml.library.trees.tree import Tree

logger = logging.getLogger("roleml.models")


class Forest:
    """Boosted trees. They take turns: with three outputs, the fourth tree belongs to the first output."""

    #: the means and deviations of the training's columns, which only a simulation knows
    column_scales: ColumnScales = MappingProxyType({})

    def __init__(self, problem: Problem | None = None, trees: Sequence[Tree] = ()) -> None:
        self.problem = problem or Problem({}, {}, "", [])
        self.trees = list(trees)
        #: options of `read` for new rows, such as `missing`
        self.reading: dict[str, Any] = {}

    @staticmethod
    def load(file: str | os.PathLike[str]) -> Forest:
        """Read the `model.json` of a run."""
        return Forest(*from_xgboost(json.loads(Path(file).read_bytes())))

    @property
    def classes(self) -> list[str]:
        """The names of the classes, in the order of `predict_proba`."""
        return self.problem.classes

    def predict(self, rows: Any) -> Array:
        """Return the class or the number for each row of a file, a DataFrame or an array."""
        scores = self._scores(rows)
        if not self.classes:
            return scores
        labels = as_labels(self.classes)[scores.argmax(axis=1)]
        return np.asarray(labels, object if labels.dtype.kind == "U" else None)

    def predict_proba(self, rows: Any) -> Array:
        """Return the probability of each class for each row. Raises ValueError for a regression."""
        if not self.classes:
            raise ValueError(f"the target {self.problem.target!r} has no classes; use 'predict'")
        return self._scores(rows)

    def importances(self) -> dict[str, float]:
        """Return each column's share of the gain of all splits, from the largest."""
        gains = np.zeros(len(self.problem.inputs))
        for tree in self.trees:
            np.add.at(gains, tree.nodes[4].astype(int), tree.nodes[2])
        shares = zip(self.problem.inputs, (gains / (gains.sum() or 1)).tolist(), strict=True)
        return dict(sorted(shares, key=lambda each: -each[1]))

    def to_json(self) -> bytes:
        """Return the model as a file of XGBoost."""
        content = to_xgboost(self.problem, self.trees)
        return json.dumps(content, ensure_ascii=False, separators=(",", ":")).encode()

    def to_xgboost(self) -> Any:
        """Return the model as an `xgboost.Booster`."""
        return extra("xgboost", "xgboost", "'to_xgboost'").Booster(model_file=bytearray(self.to_json()))

    def margins(self, x: Array, stop: int, start: int = 0, before: Array | None = None) -> Array:
        """Return the margins after `stop` trees. `before` are those after `start` trees."""
        margins = np.outer(self.problem.base, np.ones(len(x))) if before is None else before.copy()
        for place in range(start, stop):
            margins[place % len(margins)] += self.trees[place].predict(x)
        return margins

    def state_dict(self) -> dict[str, Any]:
        """Return the state for a checkpoint."""
        return {"problem": vars(self.problem), "trees": [vars(tree) for tree in self.trees]}

    def load_state_dict(self, state_dict: Mapping[str, Any]) -> None:
        self.problem = Problem(**state_dict["problem"])
        self.trees = [Tree(**tree) for tree in state_dict["trees"]]

    def __repr__(self) -> str:
        return f"<Forest of {len(self.trees)} trees for {self.problem.target!r}>"

    def _scores(self, rows: Any) -> Array:
        return self.problem.scores(self.margins(self.problem.x(self._columns(rows)), len(self.trees)))

    def _columns(self, rows: Any) -> Columns:
        inputs = self.problem.inputs
        if isinstance(rows, np.ndarray):
            if rows.shape[1:] != (len(inputs),):
                raise ValueError(f"the rows have the shape {rows.shape}, and the model {len(inputs)} columns")
            rows = {name: column.tolist() for name, column in zip(inputs, rows.T, strict=True)}
        rows = with_index(as_rows(rows), inputs)
        options = {**self.reading, "target": False, "test": 0, "validation": 0}
        styles = options.pop("schema", {}).get("styles", {})
        options["schema"] = {"target": [self.problem.target]}  # so that a `.txt` file counts as a table
        given = {key_of(name): name for name in _column_names(rows, options)}
        names = {name: given[key_of(name)] for name in inputs if key_of(name) in given}
        if missing := [repr(name) for name in inputs if name not in names]:
            raise ValueError(
                f"the rows lack the model's column {some(missing)}; if it has another name, write 'rename'. "
                "If its values are unknown, add it with empty cells"
            )
        types = {own: inputs[name] for name, own in names.items()}
        options["schema"]["styles"] = {own: styles[name] for name, own in names.items() if name in styles}
        source = open_source(rows, DataOptions.checked({**options, "types": types}))
        assert isinstance(source, TableSource)
        for note in (*source.prediction_warnings(), *source.far_value_warnings(self.column_scales)):
            warn_once(logger, note)
        columns = {name: source.table.values(own) for name, own in names.items()}
        for name in columns.keys() & self.problem.categories.keys():  # the training has joined spellings, too
            words, known = source.table.columns[names[name]].categories, self.problem.categories[name]
            meant = {
                word: known[at] for word, at in zip(words, positions(words, known), strict=True) if at >= 0
            }
            if unknown := set(words) - meant.keys():
                files = some(source.table.files_with(names[name], unknown))
                found = f"the column {name!r} of {files} has unknown categories"
                warn_once(logger, Quoting.of(f"{found}, which are treated as missing", some(sorted(unknown))))
            columns[name] = np.array([meant.get(word) for word in columns[name]], object)
        return Columns(columns)


def _column_names(rows: Any, options: Mapping[str, Any]) -> list[str]:
    """Return the columns of new rows. Their values are not judged, since the styles are not known yet."""
    guesses = {"decimal": ".", "dates": "day-first"}
    source = open_source(rows, DataOptions.checked({**options, **guesses}))
    if not isinstance(source, TableSource):
        raise ValueError(f"trees need the rows of a table, and these are {source.noun}")  # noqa: TRY004
    return list(source.table.columns)


def write_xgboost(model: Forest, file: IO[bytes]) -> None:
    """Write trees in the JSON format of XGBoost. This is a `serializer`."""
    file.write(model.to_json())
