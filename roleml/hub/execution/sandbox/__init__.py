"""The rule `sandbox`, which lets bubblewrap confine the process of a run. To audit it, read in this order:

1. `run_sandbox` decides what one process gets, and takes its folders back afterwards.
2. `software` finds the installed software, and `file_view` turns paths into mounts.
3. `environment` chooses the variables, and `bubblewrap` writes the command.
4. `channel` is the only way out. It stores the charges to the budget, and starts the `relay` to the broker.
5. `readiness` pauses a machine whose sandbox cannot start, and `advice` explains failures to the owner.

The site reads and writes a run's folders through `roleml.hub.common.untrusted_files`.
"""
