"""The short form of a run configuration: a section `federated` or `statistics` instead of written roles.

The section has the options of `federated.train` or `federated.statistics`. It is compiled in these steps:

1. `plan` keeps the options, and reads the data. `start_from` and `decisions` make it read them as the run of
   a saved model, or a resumed run, has read them.
2. `batch_format` adapts the data options to the model and its loss.
3. `models`, `methods` and `evaluation` translate the options to those of roles.
4. `architecture` places the roles on actors, and `changes` applies the user's overrides.

`expansion` runs these steps.
"""
