"""The short form of a run configuration: a section `federated` or `statistics` instead of written roles.

The section has the options of `federated.train` or `federated.statistics`. `prepare.py` has the steps that
turn it into a configuration.

1. `choices/resolved.py` makes the `Choices` of a `Plan`: the algorithm, the architecture and the update
   steps. It does so once, before any data are read.
2. `looking/look.py` makes the `Decisions`. It reads the data, chooses the format of the batches, and lets a
   framework try the model. It keeps the decisions that `earlier/` provides.
3. `compiling/compiler.py` generates the roles, and lets the architecture place them on actors. It gets
   neither the data nor the model.
"""
