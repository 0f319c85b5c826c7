"""A run's notes and warnings, and the user's names for its classes and clients."""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path

from roleml.library.caveats import Caveat, merge_caveats, read_caveats
from roleml.runs.folder import NOTES, PREDICTOR
from roleml.shared.collections.nested import value_at
from roleml.shared.paths import exists
from roleml.shared.replacing import replace_text

FORMAT = 1

#: A line of a summary: a label and a text, such as `("cost", "1.9 MB sent, 0.4 s")`.
Line = tuple[str, str]

#: The labels of the summary lines that are stored, in the order in which a report shows them.
STORED_LABELS = ("baseline", "flagged", "before", "rare class", "held out", "warning", "note")


@dataclass(frozen=True)
class RunNotes:
    """The content of a run's `notes.json`."""

    lines: Sequence[Line] = ()
    #: the names of the classes, in the order of the model's outputs
    classes: Sequence[str] = ()
    #: the names that the data give the simulated clients, by their actors
    clients: Mapping[str, str] = field(default_factory=dict)
    #: the caveats that were known before the run; those of its roles are in its record
    caveats: Sequence[Caveat] = ()
    #: each actor's place among the user's clients, from 1, if some of these have no samples and so no actor
    numbers: Mapping[str, int] = field(default_factory=dict)

    @staticmethod
    def read(folder: Path) -> RunNotes:
        """Read the notes of a run. One of an earlier release has at most the classes of its model.

        Raises:
            ValueError: the file is damaged, or has a later format.
        """
        file = folder / NOTES
        if not exists(file):
            return RunNotes(classes=_classes_of_model(folder))
        try:
            stored = json.loads(file.read_bytes())
            if stored["format"] <= FORMAT:
                lines = [(str(label), str(text)) for label, text in stored["lines"]]
                classes = list(stored["classes"]) or _classes_of_model(folder)
                caveats = tuple(read_caveats(stored.get("caveats")))
                return RunNotes(
                    lines, classes, dict(stored["clients"]), caveats, dict(stored.get("numbers", {}))
                )
        except (KeyError, TypeError, ValueError) as error:
            raise ValueError(f"{file} is damaged, or is not RoleML's; move it away ({error!r})") from error
        raise ValueError(f"{file} is from a later version of RoleML; upgrade RoleML")

    def write(self, folder: Path) -> None:
        """Replace the notes of the run in a folder."""
        stored = {"format": FORMAT, "lines": self.lines, "classes": self.classes, "clients": self.clients}
        if self.caveats:
            stored["caveats"] = [caveat.to_plain() for caveat in merge_caveats(self.caveats)]
        if self.numbers:
            stored["numbers"] = self.numbers
        replace_text(folder / NOTES, json.dumps(stored, indent=2) + "\n")

    def with_caveats(self, caveats: Iterable[Caveat]) -> RunNotes:
        """Return a copy that also has these caveats."""
        return replace(self, caveats=tuple(merge_caveats([*self.caveats, *caveats])))

    def with_lines(self, lines: Iterable[Line]) -> RunNotes:
        """Return a copy that also has those of a summary's lines that are new, and of `STORED_LABELS`."""
        added = [(label, text) for label, text in lines if label in STORED_LABELS]
        return replace(self, lines=list(dict.fromkeys([*self.lines, *added])))

    def texts(self, label: str) -> list[str]:
        """Return the texts of the lines with a label, such as "warning"."""
        return [text for own_label, text in self.lines if own_label == label]

    def name_of(self, actor: str) -> str:
        """Return the user's name for an actor, such as "north" for "client1", or else the actor's own."""
        return self.clients.get(actor, actor)

    def class_name(self, index: int) -> str:
        """Return the name of the class of a model's output, which counts from 0."""
        if not self.classes:
            return str(index)
        if index < len(self.classes):
            return self.classes[index]
        return f"output {index}"  # a bare number could be the name of another class


def add_notes(folder: Path, lines: Iterable[Line], caveats: Iterable[Caveat] = ()) -> None:
    """Store the notes and warnings among a summary's lines, and these caveats, with a run."""
    RunNotes.read(folder).with_lines(lines).with_caveats(caveats).write(folder)


def _classes_of_model(folder: Path) -> list[str]:
    """Return the class names in a run's `predictor.json`, or none if it is missing or damaged."""
    try:
        description = json.loads((folder / PREDICTOR).read_bytes())
    except OSError, ValueError:
        return []
    return list(value_at(description, "schema", "classes") or ())
