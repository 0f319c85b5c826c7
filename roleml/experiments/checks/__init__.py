"""Checks that find mistakes in configurations before anything runs."""
