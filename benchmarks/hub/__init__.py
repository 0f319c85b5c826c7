"""Benchmarks of a hub with its sites."""
