"""Simulated devices: their computing speed, their network connection, and their outages."""
