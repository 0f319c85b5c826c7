"""RabbitMQ as the broker; the only package that imports pika.

`transport.py` puts the parts together.

Connections and topology:

- `connection.py` reconnects. `loop.py` waits for the socket, and writes to it.
- `process.py` has the connections and queues that the actors of a process share.
- `operations.py` and `steps.py` run the operations that the broker answers, such as declaring a queue.
- `topology.py` names queues and exchanges, `bindings.py` binds events, and `exchanges.py` repairs deleted
  exchanges.
- `presence.py` handles presence and last wills.

Messages:

- `headers.py` writes an envelope as headers, and `properties.py` a message's properties as bytes.
- `outbound.py` and `publisher.py` keep outgoing messages until the broker has confirmed them.
- `consumer.py`, `inbound.py` and `handover.py` pass on incoming messages in order. `prefetch.py` limits what
  the broker sends ahead.
- `validation.py` rejects forged messages, and `admin/permissions.py` defines the permissions of broker users.

Calls:

- `tasks.py` handles incoming tasks, also after a process has died. `redeliveries.py` detects redeliveries,
  and `trials.py` runs tasks one at a time after two deaths.
- `call_order.py` orders tasks and service requests: the caller names its last task, and the callee waits for
  it.
- `inquiries.py` asks about overdue replies, and `lost_requests.py` searches for their requests at the callee.

Large payloads:

- `large_bodies.py` has the protocol, `chunks.py` the receiver's state, and `uploads.py` the sender's copies.
- `large_events.py` holds events until their payloads are complete.
- `orphans.py` handles chunks whose message never follows.
"""
