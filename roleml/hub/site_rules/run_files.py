"""The places in which a site keeps the files of a run.

They are named by the run's id at the site, since a restored hub may give one number to several submissions.
"""

from __future__ import annotations

from pathlib import Path

from roleml.shared.paths import exists


def submitted_folder(site_folder: Path, run_id: str) -> Path:
    """Return the folder with a copy of a run's configuration, and of its signed code."""
    return site_folder / "submitted" / run_id


def results_folder(site_folder: Path, run_id: str) -> Path:
    """Return the folder with a run's tracebacks, and with the files that its roles write."""
    return site_folder / "runs" / run_id


def personal_model_folder(site_folder: Path, run_id: str) -> Path:
    """Return the folder of a site's personal model from a run."""
    return site_folder / "models" / f"run-{run_id}"


def scores_file(site_folder: Path, run_id: str) -> Path:
    """Return the path of a site's own scores in a test."""
    return site_folder / "scores" / f"run-{run_id}.json"


def has_run_files(site_folder: Path, run_id: str) -> bool:
    """Return True if a site has any file under this id."""
    places = (submitted_folder, results_folder, personal_model_folder, scores_file)
    return any(exists(place(site_folder, run_id)) for place in places)
