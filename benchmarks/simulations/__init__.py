"""The speed of simulations."""
