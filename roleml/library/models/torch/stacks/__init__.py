"""Stacks, which train the models of many clients as one computation. Begin with `stacking`."""
