"""Boosted trees over tables that stay at their clients."""
