"""Standing devices, and the hub that queues runs for them.

A `client` sends a `submission` to the hub's `role`, whose `schedule` chooses the devices. Each `device` asks
the hub for its orders, judges them by its `policy`, and starts a `process` for each of its `parts` of runs.
The hub's machine is a device too: it runs the servers. `network` keeps the runs apart. The hub and each
device keep a `record`; through the `site_record`, the owner of a device approves and stops runs.
"""
