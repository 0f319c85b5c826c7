"""The parts of `benchmarks.hub.open_run`."""
