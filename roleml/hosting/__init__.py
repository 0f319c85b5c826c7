"""Processes that host actors on this machine: one in the foreground, or several side by side."""
