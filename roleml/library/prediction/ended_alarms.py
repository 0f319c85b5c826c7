"""The alarms that a delivered model has ended, since a lasting fault may have raised its threshold.

A site stores them beside that model, and passes them on to the next ones for a week.
"""

from __future__ import annotations

import json
import time
from collections.abc import Iterable
from dataclasses import asdict, dataclass
from datetime import datetime
from pathlib import Path

from roleml.shared.printable import printable
from roleml.shared.replacing import replace_text

ENDED_ALARMS = "ended-alarms.json"
#: the time for which the site's log and `predict` tell of an ended alarm
TOLD_FOR_S = 7 * 86400
_FORMAT = 1


@dataclass(frozen=True)
class EndedAlarm:
    """The latest samples of a series, which the model in use flagged and its successor mostly did not."""

    #: None if the device has a single series without a name
    series: str | None
    #: in seconds since 1970
    time: float
    #: the number of samples that the earlier model flagged, and of those that the new one flagged too
    flagged_before: int
    flagged_after: int

    @property
    def is_recent(self) -> bool:
        return abs(time.time() - self.time) < TOLD_FOR_S  # the clock may have been wrong

    def __str__(self) -> str:
        where = f"{printable(self.series)}: " if self.series else ""
        return (
            f"{where}on {datetime.fromtimestamp(self.time):%Y-%m-%d}, the threshold of a new model ended "
            f"most alarms: it flagged only {self.flagged_after} of the {self.flagged_before} latest samples "
            "that the earlier model flagged. A lasting fault may now count as normal; check the machine"
        )


def write_ended_alarms(folder: Path, alarms: Iterable[EndedAlarm]) -> None:
    """Store alarms beside a model."""
    content = {"format": _FORMAT, "alarms": [asdict(each) for each in alarms]}
    replace_text(folder / ENDED_ALARMS, json.dumps(content, indent=1) + "\n")


def recently_ended_alarms(folder: Path) -> list[EndedAlarm]:
    """Return the alarms of the last week beside a model. A missing, damaged or later file has none."""
    try:
        content = json.loads((folder / ENDED_ALARMS).read_bytes())
        alarms = [EndedAlarm(**each) for each in content["alarms"]] if content["format"] == _FORMAT else []
        return [each for each in alarms if each.is_recent]
    except OSError, KeyError, TypeError, ValueError:
        return []
