"""The commands for standing devices."""
