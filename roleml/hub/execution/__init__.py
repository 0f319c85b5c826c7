"""The process of a run on one machine, and its supervisor. Both sites and the hub run this code."""
