"""The way from the clients' answers to the next model."""
