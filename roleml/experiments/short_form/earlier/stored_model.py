"""The model that a finished run has stored, and the options with which that run read its samples."""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from roleml.core.advisories import advisory
from roleml.experiments.short_form.compiling.description import Description
from roleml.library.data.common.guesses import GUESSES, GUESSES_OF_2_0, guesses_for
from roleml.library.data.common.options import OF_FILES, STORED_DECISIONS, listed
from roleml.library.models.files import model_file
from roleml.library.prediction.saved import (
    MODEL_FILE,
    predictor_description,
    refuse_own_transforms,
    stored_data_options,
    with_own_pretrained,
    with_stored_decisions,
)
from roleml.library.trees.forest import Forest
from roleml.runs.folder import CONFIG, KNOWN_ROWS, LINEAGE, PREDICTOR, RUN
from roleml.runs.run import Run
from roleml.shared.collections.nested import mapping_at
from roleml.shared.errors import option_error
from roleml.shared.named import Named
from roleml.shared.paths import exists, is_file
from roleml.shared.yaml_files import load_yaml


@dataclass(frozen=True)
class StoredModel:
    """A run folder with a model. The folder may come from a stranger, so no name in it is imported."""

    folder: Path
    #: the content of `predictor.json`
    description: Mapping[str, Any]

    @staticmethod
    def at(place: str) -> StoredModel:
        """Open a run's folder, given that folder or its model file. Raise ValueError if it has no model."""
        folder = Path(place)
        if is_file(folder):
            folder = folder.parent
        try:
            description = json.loads((folder / PREDICTOR).read_bytes())
        except ValueError as error:
            raise option_error("start_from", f"has a damaged {folder / PREDICTOR}: {error}") from error
        except OSError as error:
            text = (
                f"is {place}, which has no readable {PREDICTOR}; name the folder of a finished training run"
            )
            raise option_error("start_from", text) from error
        if not isinstance(description, dict) or not description.keys() >= {"model", "options"}:
            raise option_error("start_from", f"has a damaged {folder / PREDICTOR}")
        return StoredModel(folder, with_own_pretrained(description, folder))

    @property
    def is_trees(self) -> bool:
        """True for boosted trees, which read the columns of a table without a schema."""
        return bool(self.description["model"]["class"] == "trees")

    @property
    def file(self) -> Path:
        """The file with the weights or the trees."""
        if self.is_trees:
            return self.folder / MODEL_FILE
        return model_file(self.folder)

    @property
    def arguments(self) -> Mapping[str, Any]:
        """The arguments with which the run constructed its model, such as `loss` and `trial`."""
        return dict(self.description["model"]["arguments"])

    @property
    def schema(self) -> dict[str, Any]:
        """The model's schema. That of trees has only the task and the classes."""
        if not self.is_trees:
            return dict(self.description["schema"])
        classes = Forest.load(self.file).problem.classes
        return {"task": "classification" if classes else "regression", "classes": classes}

    @property
    def is_simulated(self) -> bool:
        """True if the model's run has read its data in one place, and not on sites."""
        return "test_checksum" in self.description

    @property
    def written_options(self) -> Mapping[str, Any]:
        """The options that the user has given to the model's run. Handwritten roles have none."""
        return mapping_at(self.description, "short_form", "federated")

    @property
    def guesses(self) -> list[str]:
        """The names of the guesses with which the model's run has split its data: see `guesses.py`."""
        recorded = self.description
        if GUESSES not in recorded:
            recorded = with_stored_decisions(self.read_arguments(GUESSES, STORED_DECISIONS))
        if GUESSES in recorded:
            return list(map(str, listed(recorded[GUESSES])))
        usual = guesses_for(self.written_options)
        if "data" not in self.written_options and not is_file(self.folder / CONFIG):
            return usual  # a site's copy of a delivered model does not describe its run
        is_of_2_0 = LINEAGE in self.description or is_file(self.folder / KNOWN_ROWS)
        if not is_of_2_0 and self.is_simulated and is_file(self.folder / RUN):  # noise leaves no known rows
            is_of_2_0 = not Run.read(self.folder).began_before((2, 0))
        return [name for name in usual if name in GUESSES_OF_2_0] if is_of_2_0 else []

    def data_options(self, given: Mapping[str, Any]) -> dict[str, Any]:
        """Return the options, besides the schema, that turn other data into this model's inputs and labels.

        Raises:
            MissingCodeError: the run had transforms of the user's own, and the options `given` lack them.
        """
        options = stored_data_options(self.description["options"])
        if self.is_trees:
            return {name: options[name] for name in OF_FILES if name in options} | self._tree_columns()
        if "transforms" not in given:
            refuse_own_transforms(options.get("transforms"))
        if self.schema.get("reconstructs"):
            options["target"] = False
        options.pop("by", None)  # other data may lack its column
        return options | self.read_arguments("target", "ignore_index")  # a predictor needs no labels

    def read_arguments(self, *names: str) -> dict[str, Any]:
        """Return those of these arguments of `read` that the configuration of the model's run has."""
        if not exists(self.folder / CONFIG):
            return {}
        reading = Description.of_handwritten(load_yaml(self.folder / CONFIG)).data or {}
        return {name: reading[name] for name in names if name in reading}

    def _tree_columns(self) -> dict[str, Any]:
        """Return the data options that select the columns of boosted trees, with their types."""
        problem = Forest.load(self.file).problem
        return {
            "target": problem.target,
            "task": self.schema["task"],
            "columns": list(problem.inputs),
            "types": dict(problem.inputs),
        }


@advisory("the reader of the stored model")
def omitted_reader_warnings(options: Mapping[str, Any], folder: Path) -> list[str]:
    """Return a warning if the run of `start_from` had a `reader`, and these options read files without one.

    The paths in the options are relative to `folder`.
    """
    if not options.get("start_from") or options.get("reader") or isinstance(options.get("data"), Named):
        return []
    try:
        stored = StoredModel.at(str(folder / options["start_from"]))
    except ValueError:  # a file with only weights
        return []
    reader = stored.written_options.get("reader")
    if not reader:
        return []
    return [
        f"the model was trained with the reader {reader}, and this run reads its files without one, so the "
        "samples may differ; pass 'reader' again"
    ]


def describe_configured_model(config: Any, *, read: bool = True) -> dict[str, Any] | None:
    """Return the content of `predictor.json` for a run configuration whose roles are written out.

    Return None if the configuration saves no model, or does not read its data with RoleML's reader. `read` is
    passed to `predictor_description`.
    """
    training = Description.of_handwritten(config)
    if training.model is None or training.model.file is None or training.data is None:
        return None
    return predictor_description(training.model.element, training.data, training.method.algorithm, read=read)
