"""The problems that a site has found in its own data. They leave it only under `report_data_problems`."""

from __future__ import annotations

import json
import logging
from contextlib import suppress
from dataclasses import asdict
from pathlib import Path

from roleml.hub.common.formats import FORMAT, checked_content
from roleml.hub.common.messages import ALARMS_ENDED, READINGS_LOST, Assignment, DataProblem, from_mapping
from roleml.hub.common.untrusted_files import read_beginning
from roleml.library.prediction.ended_alarms import recently_ended_alarms
from roleml.runs.newest_model import DELIVERED, model_name_folders, newest_model_in
from roleml.shared.replacing import replace_text
from roleml.shared.usage import CommandError

logger = logging.getLogger("roleml.hub")

#: the file in a part's folder with the columns that its process has found without latest readings
_FOUND_BY_RUN = "found-lost-readings.json"
#: the file in a site's folder with the result of each submitter's last run
_LOST_READINGS = "lost-readings.json"
_MOST_BYTES = 1 << 20
_MOST_COLUMNS = 20


class LostReadings:
    """The columns that a run's process has found without latest readings, in any of its data."""

    def __init__(self, part_folder: Path) -> None:
        self._file = part_folder / _FOUND_BY_RUN
        self._names: dict[str, None] = {}

    def add(self, names: list[str]) -> None:
        """Write the columns for `keep_lost_readings`. An empty list says that some data were fine."""
        self._names |= dict.fromkeys(names)
        with suppress(OSError):  # the site's log has them too
            replace_text(self._file, json.dumps(list(self._names)[:_MOST_COLUMNS]), durable=False)


def keep_lost_readings(site_folder: Path, part_folder: Path, run: Assignment) -> None:
    """Store the `LostReadings` of an ended process, in place of those from the submitter's earlier runs."""
    with suppress(OSError, ValueError, TypeError, RecursionError):  # not every run reads a table
        found = json.loads(read_beginning(part_folder / _FOUND_BY_RUN, _MOST_BYTES))
        problem = from_mapping(
            DataProblem, {"kind": READINGS_LOST, "owner": run.owner, "run": run.number, "names": found}
        )
        before = _stored_lost_readings(site_folder)
        problems = [each for each in before if each.owner != run.owner]
        if problem.names:
            problems.append(problem)
        if problems != before:
            content = {"format": FORMAT, "problems": list(map(asdict, problems))}
            replace_text(site_folder / _LOST_READINGS, json.dumps(content, indent=1) + "\n")


def _stored_lost_readings(site_folder: Path) -> list[DataProblem]:
    file = site_folder / _LOST_READINGS
    try:
        content = checked_content(json.loads(file.read_bytes()), file)
        return [from_mapping(DataProblem, each) for each in content["problems"]]
    except OSError, KeyError, TypeError, ValueError, CommandError:  # the next run finds them again
        return []


def data_problems_for_hub(site_folder: Path) -> list[DataProblem]:
    """Return a site's current problems without any times, counts, or names of series."""
    silenced = [
        DataProblem(ALARMS_ENDED, folder.parent.parent.name, names=[folder.parent.name])
        for folder in _models_in_use(site_folder)
        if recently_ended_alarms(folder)
    ]
    return [*silenced, *_stored_lost_readings(site_folder)]


def log_ended_alarms(site_folder: Path) -> None:
    """Warn the owner of each alarm that a model in use has ended within the last week."""
    for folder in _models_in_use(site_folder):
        for alarm in recently_ended_alarms(folder):
            logger.warning("the model %s of %s: %s", folder.parent.name, folder.parent.parent.name, alarm)


def _models_in_use(site_folder: Path) -> list[Path]:
    """Return the folder of the model in use for each submitter and name."""
    folders = []
    for folder in model_name_folders(site_folder / DELIVERED):
        with suppress(OSError, CommandError):  # the site warns of a damaged model when it starts
            folders.append(newest_model_in(folder))
    return folders
