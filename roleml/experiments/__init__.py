"""Runs of applications: their description, their validation, and their lifecycle."""
