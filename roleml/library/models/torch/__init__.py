"""Models of torch: the base classes, and their training and tests.

`sharing.py` checks whether simulated clients can share a model, and `copy_on_write.py` lets them share frozen
weights. `stacks/` trains many models as one computation.
"""
