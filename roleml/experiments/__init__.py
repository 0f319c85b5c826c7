"""Runs of applications: their description, their validation, and their lifecycle.

- `experiment.py` describes a run, and reads no data. `keys.py` and `device_profiles.py` define its sections
  `experiment` and `devices`.
- `short_form/` expands the shorthand configuration, and `configs.py` makes each actor's configuration.
- `validation.py` is the one validation before a run. `checks/` has the analysis that `roleml check` prints.
- `lifecycle.py` has the steps from the folder to the result, for `train`, `simulate`, `sweep`, `demo` and the
  hub. `roleml batch` and `roleml record` have no experiment, and only record actors.
- `checkpoints.py` decides whether a run continues. It rejects other settings, files or samples, and finds the
  run's earlier folder. The folder of checkpoints has `settings.json` and `decisions.json` for that.
- `commands.py` has the Conductor's commands. Without any, it waits for each `run()`.
- `saved_model.py` writes the model and `predictor.json`.
- `datasets.py` describes the data before a run. `outcome.py` has the result, and `notebook.py` displays it.

Reject a wrong option in the first of these places that has the facts:

1. A name, type or range: the declarations in `short_form/choices/options.py`.
2. A combination of training options: `short_form/choices/resolved.py` and `short_form/choices/methods.py`.
3. An option that is not among the architecture's features: `short_form/choices/architecture.py`.
4. Data options: `library/data/common/options.py`, `library/data/series/options.py`, and the readers.
5. A mismatch with the data or the model: `short_form/looking/`, the model's framework, and `checks/trial.py`.
6. Evaluation, cohort sizes, or the layout of actors: `short_form/compiling/`.
7. A combination of algorithm, merger and update steps: `checks/federated.py`, `library/rounds/aggregation.py`
   and `library/updates/pipeline.py`.
8. A difference from the resumed run: `checkpoints.py`.
9. An option that real sites or an open run cannot honour: `hub/at_user/` and `hub/common/open_runs.py`.
"""
