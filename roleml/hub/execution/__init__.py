"""The process of a run on one machine, and its supervisor. Both sites and the hub run this code.

`supervisor.py` also lets a site rest between the rounds of an open run. `open_server.py` connects that run's
rotation and evaluation to the hub.

A *live run* is a list of actors, a run without commands, or an elastic run. Its processes do not restart when
its sites change, but follow them through `live_sites.py`. `run_gate.py` holds each `run()` until the book in
`run_book.py` admits it, and `live_server.py` ends the run when that book is complete.

Each run ends through `ending.py`, which reaches the sites through `journal.py`.

The supervisor reads all that a process prints from `output_pipe.py`, and `part_output.py` limits it. If the
run's output may leave the machine, it waits in `outbox.py` for `hub/at_site/courier.py`, which sends it to
`hub/at_hub/returned_output.py`.
"""
