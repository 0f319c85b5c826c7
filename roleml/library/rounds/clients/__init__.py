"""The clients of a round: who is there, and what they have answered."""
