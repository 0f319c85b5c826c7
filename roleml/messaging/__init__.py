"""Messages between named actors. This package does not use `roleml.core`.

- `envelope.py` defines a message's header, `codec/` encodes its body, and `signing.py` signs pickles.
- `transport.py` has the contract of transports, and their URL schemes. `embedded.py` and `rabbitmq/`
  implement it. `task_store.py` lets the embedded broker keep tasks.
- `mailbox.py` sends requests, `requests.py` waits for their replies, and `server.py` runs the handlers.
- `presence.py` has the record of each peer, with its current incarnation.
- `budget.py` limits the memory of waiting bodies, `concurrency.py` queues the tasks that wait for their turn,
  and `cancellation.py` tracks cancelled tasks.
- `stats.py` has the counters. `account.py` counts bytes and seconds, by the rules in
  `shared/accounting/scopes.py`. On RabbitMQ, the header `cost` carries them.
- `link.py` connects a simulation's workers to the embedded broker, and `lines.py` connects workers on other
  machines.
- `task_order.py` orders the calls to a callee that names no incarnation.
"""
