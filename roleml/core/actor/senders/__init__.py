"""The declarations that send tasks to many members: `WorkerPool` and `LatestValue`.

Each role gets its own *sender* for each of them. The senders of one relationship share a *roster*, which
learns from `Members` who is online, and decides who may get a job.

- `declaration.py` gives each role its senders, and `base.py` has what all senders share.
- `member.py` has a member's states and transitions, and `invariants.py` their rules. `roster.py` follows the
  members of a relationship.
- `outlet.py` connects a sender with its actor, and tells a lost task from a failed one.
- `worker_pool.py` is the pool's public face. `job_queue.py` decides which job goes to which member,
  `job_sender.py` carries that out, and `job_future.py` has the outcome.
- `latest_value.py` has the other declaration. `recipients.py` decides which member gets a value, and
  `value_sender.py` carries that out. `change_sender.py` extends it for ``changes=True``.
"""
