"""A process with a virtual clock. Its threads take turns, and the time jumps when all of them wait.

This package knows nothing of actors. `roleml.simulation.virtual` runs an experiment in such a process.
"""
