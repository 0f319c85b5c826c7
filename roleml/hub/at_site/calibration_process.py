"""The process of `calibrating.py`: ``python -m roleml.hub.at_site.calibration_process FOLDER``."""

from __future__ import annotations

import json
import sys
from dataclasses import replace
from pathlib import Path

from roleml.hub.common.submission import Submission
from roleml.hub.execution.job import SUBMISSION, Job
from roleml.hub.site_rules.enforcement import check_rules, floors_for
from roleml.hub.site_rules.policy import Allowed, proposal_of
from roleml.hub.site_rules.proposal import readings_in
from roleml.library.data.common.options import SHUFFLED_AS
from roleml.library.data.data import read_configured
from roleml.library.data.series_data import SeriesData
from roleml.library.floors import impose
from roleml.library.frameworks.stored_code import MissingCodeError
from roleml.library.prediction.calibration import OWN, write_calibrations
from roleml.library.prediction.saved import needs_model, predictor_of
from roleml.runs.folder import PREDICTOR
from roleml.runs.newest_model import TRUSTED_CODE
from roleml.shared.importing import guard_names
from roleml.shared.named import UNSAVED
from roleml.shared.process_tree import end_descendants_with_this_process
from roleml.shared.resources import volunteer_for_oom_kill


def calibrate(folder: Path) -> None:
    """Write the site's calibration beside the model in a folder, unless only its owner can build it."""
    job = Job.read(folder)
    settings = replace(job.settings, folder=str(folder.parent.parent))
    submission = Submission.unpack((folder / SUBMISSION).read_bytes(), has_weights=False)
    run = proposal_of(settings, job.assignment, submission)
    if settings.rules_of_process:
        check_rules(settings, run, submission.digest)
        impose(floors_for(settings, run), folder / "floors.json")
    if (folder / TRUSTED_CODE).is_dir():
        sys.path.insert(0, str(folder / TRUSTED_CODE))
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
    data = read_configured(
        {name: value for name, value in reading.items() if name not in ("part", SHUFFLED_AS)}
    )
    if not isinstance(data, SeriesData) or not data.schema.reconstructs:
        raise ValueError("the run has not learnt to reconstruct this site's data")
    write_calibrations(folder, {OWN: predictor.measure_calibration(data)})


if __name__ == "__main__":
    end_descendants_with_this_process()
    volunteer_for_oom_kill()
    calibrate(Path(sys.argv[1]))
