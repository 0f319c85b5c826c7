"""The results of a run: how good its model is, and which model it returns."""
