"""Group trainers: one role in each process of a simulation runs the local training of many clients.

Before the run, `choice` decides whether groups are possible, and `division` assigns the clients to them.

A round then passes through these modules:

1. At the server, `backend` and `group_call` turn the calls of a `ClientPool` into one task for each group.
2. The role in `trainer` gets that task. Its `loops` take one client after the other.
3. `tasks` calls a handler of the client's trainer role, which has a `workload` in place of an actor. The
   `roster` makes these on first use, from a `blueprint`; `preparation` makes several in a row. They share
   models through `lending`, or train together through `stacked`.
4. `replies` adds the updates to a `PartialSum`, and sends that back with each client's outcome.

`reports` describes clients as if they were actors. With `states` and `lifeline`, they survive a lost worker.
"""
