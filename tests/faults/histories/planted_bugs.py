"""A workload whose actor has three bugs in RoleML, each of which the rules must find."""

from __future__ import annotations

import workload  # the copy beside this file, in the folder of the history

from roleml.core.actor.missed_events import MissedEvents
from roleml.messaging.concurrency import ConcurrencyLimit
from roleml.messaging.rabbitmq.redeliveries import Decision, Ledger

Workload = workload.Workload

# Only these calls show the bugs.
for name in workload.KINDS.keys() - {"long task", "limited task"}:
    workload.KINDS[name] = workload.KINDS[name]._replace(weight=0)


def run_every_delivery(ledger, task, **facts):
    return Decision.RUN


def run_without_turn(limit, task, job, started):
    job(started)
    return True


def report_nothing(*arguments, **options):
    pass


for owner, method, bug in [
    (Ledger, "decide", run_every_delivery),
    (ConcurrencyLimit, "try_run", run_without_turn),
    (MissedEvents, "report", report_nothing),
]:
    assert hasattr(owner, method), f"{owner.__name__} has no method {method} any more"
    setattr(owner, method, bug)
