"""The cost of work on files and tables."""
