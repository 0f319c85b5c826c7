"""Group trainers: one role in each process of a simulation does the work of many clients."""
