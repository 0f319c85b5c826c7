"""Actors: the nodes that host roles.

- `actor.py` has an actor's methods and the lifecycle of its roles. `parts.py` connects the actor's parts, and
  `shutdown.py` has the steps of `stop`.
- `members.py` follows relationships and presence, and subscribes roles to members.
- `calls.py` calls services and tasks, and `incoming_calls.py` serves them. `group/` has group calls, and
  `error_translation.py` remote exceptions. `senders/` has `WorkerPool` and `LatestValue`.
- `handler_stats.py` wraps each handler: it activates the actor's context, counts the calls, and warns if
  tasks pile up.
- `event_sources.py` emits, `event_subscribers.py` subscribes, and `event_dispatch.py` calls the handlers on a
  limited number of threads. Each of these files calls only the next one. A subscribing role has one queue for
  each source, which holds that source's events and membership changes.
- `subscriptions.py` records subscriptions, `auto_subscribe.py` serves declared event handlers, and
  `conditions.py` evaluates their conditions.
- `checkpoints.py`, `idempotency.py` and `rng_state.py` keep the state that outlives the process: checkpoints,
  the results of tasks, and random generators.
- `elements.py` decides when an element's object is created, `element_recipe.py` creates it, and
  `element_holder.py` holds it.
- `runnables.py` has the threads of `Runnable` roles, `status.py` the statuses of roles, and `native.py` the
  native role.
- `kept_payloads.py` keeps a validated model for the next round. `value_version.py` rebuilds a latest value
  from its changes.
- `meter.py` gives a coordinator the bytes and seconds of its calls.
- `task_children.py` tells whether a stop has ended a task's worker processes.
"""
