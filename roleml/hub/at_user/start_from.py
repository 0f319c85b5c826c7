"""The facts about the run in the option `start_from` that a submission carries."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Any

from roleml.hub.common.checksums import CHANGED_SITES
from roleml.library.caveats import CaveatKind
from roleml.library.data.common.options import LOG_OPTIONS
from roleml.runs.folder import LINEAGE, RUN
from roleml.runs.notes import RunNotes
from roleml.runs.options import OPTIONS
from roleml.runs.place import SITE_CHECKSUMS
from roleml.runs.run import Run
from roleml.runs.settings import replaced
from roleml.runs.settings import settings as values_in
from roleml.shared.paths import exists, is_file

#: the options that decide which of a site's rows are in its test part
_DIVIDING = ("test", "validation", "group", "time_column", "by", "reader", "rename", "missing", "sheet")
_CUTTING = ("window", "horizon", "series")
#: The parts are stratified by the labels. A run without these options has the labels of `start_from`.
_LABELLING = ("target", "task", "classes", "valid")


def earlier_checksums(start: Path, options: Mapping[str, Any]) -> dict[str, str] | None:
    """Return `Study.earlier_checksums` for a run with these options, which begins with the model `start`."""
    folder = start.parent if is_file(start) else start
    if options.get("test_only") or options.get("test") == 0 or not exists(folder / RUN):
        return None
    details = Run.read(folder).details
    earlier = details.get(OPTIONS) or {}
    inherited_unless_set = [*filter(options.get, _LABELLING), *(options.keys() & LOG_OPTIONS)]
    compared = [*_DIVIDING, *_CUTTING, *inherited_unless_set]
    divides_alike = all(earlier.get(name) == options.get(name) for name in compared)
    kinds = [caveat.kind for caveat in RunNotes.read(folder).caveats]
    has_seen_other_parts = CHANGED_SITES in details or CaveatKind.MAY_TEST_ON_TRAINED_ROWS in kinds
    if has_seen_other_parts or not divides_alike:
        return {}
    return dict(details.get(SITE_CHECKSUMS, {}))


def lineage_of(start: Path) -> str | None:
    """Return the `LINEAGE` of the model `start`, or None if it has none, as after a simulation."""
    from roleml.experiments.short_form.earlier.stored_model import StoredModel  # needs NumPy

    try:
        lineage = StoredModel.at(str(start)).description.get(LINEAGE)
    except ValueError:  # a file with only weights
        return None
    return lineage if isinstance(lineage, str) else None


def without_parent_folders(settings: Any, start: Path) -> Any:
    """Return settings in which each absolute path to the model `start` begins with that model's own name."""
    start = start.resolve()
    for each in list(values_in(settings)):
        if each.names[-1] in ("start_from", "file") and isinstance(each.value, str):
            path = Path(each.value)
            if path.is_absolute() and path.resolve().is_relative_to(start):
                settings = replaced(settings, each.path, path.resolve().relative_to(start.parent).as_posix())
    return settings
