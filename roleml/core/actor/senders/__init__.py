"""The declarations that send tasks to many members: `WorkerPool` and `LatestValue`.

Each role gets its own *sender* for each of them. The senders of one relationship share a *roster*, which
learns from `Members` who is online, and decides who may get a job.

- `declaration.py` gives each role its senders, `roster.py` has the state of their members, and `base.py` has
  what all senders share.
- `outlet.py` connects a sender with its actor, and tells a lost task from a failed one.
- `worker_pool.py` is the pool's public face. `job_queue.py` decides which job goes to which member,
  `job_sender.py` carries that out, and `job_future.py` has the outcome.
- `latest_value.py` has the other declaration, and `value_sender.py` its sender. `change_sender.py` extends
  that for ``changes=True``.
"""
