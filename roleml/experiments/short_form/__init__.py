"""The short form of a run configuration: a section `federated` or `statistics` instead of written roles.

The section has the options of `federated.train` or `federated.statistics`. It becomes a configuration so:

1. `plan_options` has the typed options.
2. `look` reads the data (`plan`, `batch_format`) and tries the model (`models`), and returns `Decisions`.
3. `compiler` turns both into roles, with `methods`, `evaluation` and `architecture`. It reads nothing.
"""
