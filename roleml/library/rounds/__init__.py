"""The parts of a round, for any architecture."""
