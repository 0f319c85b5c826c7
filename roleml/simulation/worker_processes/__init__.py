"""Worker processes, which host some actors of a simulation, on this machine or on others."""
