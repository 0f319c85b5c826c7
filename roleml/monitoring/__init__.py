"""A running application, seen through its broker: its actors, their problems, and their backlog."""
