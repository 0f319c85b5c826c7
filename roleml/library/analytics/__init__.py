"""Sums over the tables of clients, on which statistics and boosted trees are built."""
