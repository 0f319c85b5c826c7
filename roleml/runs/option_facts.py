"""The facts about options that comparisons of runs need.

The options are declared in `roleml.experiments`, which is a higher layer, so this package has a copy.
"""

# written by docs/tools/option_files.py from the options' declarations: edit those, then `make schema`

from __future__ import annotations

#: the options of `train` and `statistics` that do not change results
TRAINING_NOT_COMPARED = (
    "workers",
    "device",
    "stack",
    "separate_actors",
    "track",
    "checkpoint",
    "resume",
    "max_busy_s",
)
#: the options of `train` and `statistics` that old runs lack, with the values to assume
TRAINING_ABSENT_IN_OLD_RUNS = {
    "validate_every": 1,
    "architecture": "server",
    "baselines": False,
    "clock": "real",
    "seeded_noise": False,
}

#: the keys of the section `experiment` that do not change results
EXPERIMENT_NOT_COMPARED = (
    "track",
    "workers",
    "remote_workers",
    "batch",
    "idle_models_mb",
    "separate_actors",
    "max_busy_s",
    "stack",
    "result",
)
#: the keys of the section `experiment` that old runs lack, with the values to assume
EXPERIMENT_ABSENT_IN_OLD_RUNS = {
    "clock": "real",
    "seeded_noise": False,
    "stored_tasks": False,
}
