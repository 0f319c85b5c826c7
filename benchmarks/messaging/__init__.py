"""The cost of messages and actors."""
