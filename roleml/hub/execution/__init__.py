"""The process of a run on one machine, and its supervisor. Both sites and the hub run this code.

`supervisor.py` also lets a site rest between the rounds of an open run. `open_server.py` connects that run's
rotation and evaluation to the hub.
"""
