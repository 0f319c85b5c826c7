"""The way from the clients' answers to the next model.

`secure_sums.py` makes the server's calls for secure aggregation. `server_step.py` applies the server's step,
including its noise.
"""
