"""The process of `calibrating.py`: ``python -m roleml.hub.at_site.calibration_process FOLDER``."""

from __future__ import annotations

import json
import sys
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any

from roleml.hub.at_site.calibrating import IN_USE
from roleml.hub.common.submission import Submission
from roleml.hub.execution.job import SUBMISSION, Job
from roleml.hub.execution.sent_modules import prefer_sent_modules
from roleml.hub.site_rules.enforcement import check_rules, floors_for
from roleml.hub.site_rules.policy import Allowed, proposal_of
from roleml.hub.site_rules.proposal import readings_in
from roleml.library.data.common.options import SHUFFLED_AS
from roleml.library.data.data import read_configured
from roleml.library.data.pieces import read_for_prediction
from roleml.library.data.series_data import SeriesData
from roleml.library.floors import impose
from roleml.library.frameworks.stored_code import MissingCodeError
from roleml.library.prediction.alarms import find_ended_alarms, latest_flags
from roleml.library.prediction.calibration import OWN, Calibration, read_calibrations, write_calibrations
from roleml.library.prediction.ended_alarms import recently_ended_alarms, write_ended_alarms
from roleml.library.prediction.predictor import Predictor
from roleml.library.prediction.saved import needs_model, predictor_of
from roleml.runs.folder import CALIBRATION, PREDICTOR
from roleml.runs.newest_model import TRUSTED_CODE
from roleml.shared.importing import as_definition, guard_names
from roleml.shared.named import UNSAVED
from roleml.shared.paths import exists, is_dir
from roleml.shared.process_tree import end_descendants_with_this_process
from roleml.shared.resources import volunteer_for_oom_kill


def calibrate(folder: Path) -> None:
    """Write the site's calibration and ended alarms beside a model, unless only its owner can build it."""
    job = Job.read(folder)
    settings = replace(job.settings, folder=str(folder.parent.parent))
    submission = Submission.unpack((folder / SUBMISSION).read_bytes(), has_weights=False)
    run = replace(proposal_of(settings, job.assignment, submission), only_delivers=True)
    if settings.rules_of_process:
        check_rules(settings, run, submission.digest)
        impose(floors_for(settings, run), folder / "floors.json")
    if is_dir(folder / TRUSTED_CODE):
        prefer_sent_modules(folder / TRUSTED_CODE)
    else:
        guard_names(Allowed(settings.allow))

    description = json.loads((folder / PREDICTOR).read_bytes())
    model = needs_model(description)
    if model is not None and UNSAVED in model:
        return
    try:
        predictor = predictor_of(folder, description, model)
    except MissingCodeError:
        return
    reading = next(iter(readings_in(run.own)))
    if not exists(folder / CALIBRATION):  # after a rollback, the model keeps its calibration
        # Ended alarms depend on the threshold, and the rule `report_data_problems` sends them to the hub.
        measured = _measure(predictor, reading, leaves_site=settings.report_data_problems)
        write_calibrations(folder, {OWN: measured})
    if is_dir(folder / IN_USE):  # if this fails, the site logs why, and still stores the model
        _compare_alarms(folder, predictor, model, reading)


def _measure(predictor: Predictor, reading: Mapping[str, Any], *, leaves_site: bool) -> Calibration:
    data = read_configured(
        {name: value for name, value in reading.items() if name not in ("part", SHUFFLED_AS)}
    )
    if not isinstance(data, SeriesData) or not data.schema.reconstructs:
        raise ValueError("the run has not learnt to reconstruct this site's data")
    return Calibration.measure(predictor._model, data, leaves_site=leaves_site)


def _compare_alarms(
    folder: Path, predictor: Predictor, model: str | None, reading: Mapping[str, Any]
) -> None:
    """Write the alarms that the new model ends, as both models' `predict` would give them.

    `model` names the new model's code, if it has any.
    """
    samples = reading["source"]
    if reading.get("reader"):
        samples = read_for_prediction(as_definition(reading["reader"]), samples)
    predictor.calibrations = read_calibrations(folder)
    after = latest_flags(predictor, samples)

    in_use = folder / IN_USE
    description = json.loads((in_use / PREDICTOR).read_bytes())
    # The site may no longer trust the earlier code. The fingerprint shows whether the new code fits.
    earlier = predictor_of(in_use, description, model if needs_model(description) else None)
    earlier.calibrations = read_calibrations(in_use)
    before = latest_flags(earlier, samples)
    write_ended_alarms(folder, find_ended_alarms(before, after, recently_ended_alarms(in_use)))


if __name__ == "__main__":
    end_descendants_with_this_process()
    volunteer_for_oom_kill()
    calibrate(Path(sys.argv[1]))
