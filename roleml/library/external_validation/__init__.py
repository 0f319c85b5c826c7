"""The test of a finished model on the clients' data, as for an external validation."""
