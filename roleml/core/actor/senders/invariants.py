"""The invariants of a roster. The tests check them after each step of a history."""

from __future__ import annotations

from roleml.core.actor.senders.job_queue import Standing
from roleml.core.actor.senders.member import FAILING, LACKING, Member, Uptake
from roleml.core.actor.senders.recipients import Recipients
from roleml.core.actor.senders.roster import Roster


def broken_invariants(roster: Roster) -> list[str]:
    """Return a sentence for each invariant that a member breaks. Takes the roster's lock."""
    broken = []
    with roster.lock:
        values = [each for each in roster.values if isinstance(each, Recipients)]
        for member in roster.members.values():
            rules = {
                "an admitted member has not departed": not (
                    member.is_admitted and member.id in roster.departed
                )
            }
            for pool in roster.pools:
                standing = member.standing(pool.title) if member.is_admitted else None
                rules[f"{pool.title} knows its standing"] = pool.standing_of(member.id) is standing
            for value in values:
                rules |= _rules_of_value(roster, member, value)
            states = ", ".join([member.presence, *(copy.state for copy in member.copies.values())])
            broken += [f"{member.id} ({states}) breaks: {rule}" for rule, holds in rules.items() if not holds]
    return broken


def _rules_of_value(roster: Roster, member: Member, value: Recipients) -> dict[str, bool]:
    copy = member.copies[value.title]
    state, is_due, is_on_its_way = copy.state, member.id in value.due, copy.delivery is not None
    standings = [pool.standing_of(member.id) for pool in roster.pools]
    gets_jobs = any(standing is not None and standing < Standing.HELD for standing in standings)
    rules = {
        "only a suspended member is absent": (state is Uptake.ABSENT) != member.is_admitted,
        "a member whose last attempt has failed gets no job": not (gets_jobs and copy.failure is not None),
        "a failing member has its error": state not in FAILING or copy.failure is not None,
        "a current member has the latest version": state is not Uptake.CURRENT
        or copy.version == value.version,
        "a current member gets no value": state is not Uptake.CURRENT or not (is_due or is_on_its_way),
        "a member that lacks the value is about to get it": state not in LACKING or is_due or is_on_its_way,
        "flush waits for the members that lack the value": (state in LACKING) == (member.id in value.lacking),
        "only an idle, admitted member is due": not is_due or (member.is_admitted and not is_on_its_way),
    }
    return {f"for {value.title}, {rule}": holds for rule, holds in rules.items()}
