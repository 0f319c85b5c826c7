"""The commands for sites."""
