"""The advice for a broker whose data are from a version of RabbitMQ that the installed one cannot upgrade."""

from __future__ import annotations

import re
import shlex
from pathlib import Path

#: RabbitMQ's words if its data lack a feature flag that it requires, or have one that it does not know
_FEATURE_FLAGS = re.compile(
    "required feature flag not enabled|failed_to_initialize_feature_flags_registry|incompatible_feature_flags"
)

_PROBLEM = """\
this RabbitMQ cannot open the data in {folder}, which are from another version of it.
RabbitMQ only upgrades data step by step, with all feature flags enabled before each step.

To lose nothing, go back to the earlier RabbitMQ, and follow https://www.rabbitmq.com/docs/upgrade

"""
_FOR_SITES = """\
Or begin with empty data. Stop the hub, and then:

  mv {data} {old_data}
  repeat this command
  roleml hub init STUDY{broker}
  roleml hub STUDY/hub.yaml

'hub init' restores the logins, so the invitations stay valid. The hub's folder keeps its queue and results.
You lose the messages that the broker stores, so unfinished runs repeat their current round, and users must
resubmit what the hub has not received. You also lose the users and policies that you have added by hand.
Do not use 'roleml broker down --delete': it deletes the certificate authority, which all invitations need."""
_PRIVATE = """\
Or delete the data, and repeat this command:

  {down_command} --delete

You lose the tasks and events that wait at the broker, the users and policies that you have added, and the
administrator's password, so the broker gets a new URL."""


def old_data_advice(error: str, folder: Path, down_command: str, *, for_sites: bool, is_default: bool) -> str:
    """Return what to do if a broker has failed to start with this `error`, or "" if it has another cause.

    `is_default` says whether `roleml hub init` finds the broker's `folder` by itself.
    """
    if not _FEATURE_FLAGS.search(error):
        return ""
    problem = _PROBLEM.format(folder=folder)
    if not for_sites:
        return problem + _PRIVATE.format(down_command=down_command)
    return problem + _FOR_SITES.format(
        data=shlex.quote(str(folder / "node1" / "data")),
        old_data=shlex.quote(str(folder / "node1" / "old-data")),
        broker="" if is_default else f" --broker {shlex.quote(str(folder))}",
    )
