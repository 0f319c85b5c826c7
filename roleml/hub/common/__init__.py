"""The messages, files and texts that sites, the hub and its users all know.

- `submission.py` describes a submitted run. It replaces the placeholders of `library/conductor/clients.py`
  with sites.
- `notices.py` announces changes, and `order_changes.py` computes the differences between a site's orders.
- `open_runs.py` rejects the runs that cannot be open, and `availability.py` tells an open run's server which
  sites it can use.
- `health.py` lists the problems of a hub, and `attention.py` shows those of its sites.
- `record.py` has the append-only file of the audit logs.
"""
