"""A trained model with its meaning: its description in the folder of a run, loading it, and predicting."""
