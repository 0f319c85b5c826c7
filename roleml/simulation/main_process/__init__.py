"""The control of a simulation: the main process places all actors, starts them, and stops them."""
