"""The ways in which a model gets to a client: whole, as changes, or not at all if the client has it."""
