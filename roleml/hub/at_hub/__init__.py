"""The program of the hub, `roleml hub`, and its queue of runs."""
