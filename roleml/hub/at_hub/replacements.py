"""The hub's decision whether the model of a finished run may replace the ones that its sites use now.

The run's test has judged it against the state at its submission, which may no longer hold. A restored hub
repeats the numbers of runs, so models are compared by their keys and checksums. No I/O, and no clock.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

from roleml.hub.at_hub.deliveries import Deliveries
from roleml.hub.at_hub.site_history import SiteHistories
from roleml.hub.at_hub.ticket import Ticket
from roleml.hub.common.delivery import STORED, Offer, model_key, number_in_key
from roleml.hub.common.gate import ComparedModel, Gate, HoldCode, Objection

_SUBMIT_AGAIN = "submit the run again to compare it with that model"


class Replacement:
    """The step from the models in use to a finished run's model. The caller holds the hub's lock."""

    def __init__(self, ticket: Ticket, deliveries: Deliveries, histories: SiteHistories) -> None:
        self._ticket = ticket
        self._deliveries = deliveries
        self._histories = histories
        fleet = ticket.fleet
        #: the key of the model's name in `SiteHistory.models`
        self._path = f"{ticket.owner}/{fleet.deliver_as}"
        self._own_key = model_key(ticket.number, ticket.digest)
        self._sites = deliveries.chosen_sites(ticket.owner, fleet.devices, fleet.labels)
        self._offer = deliveries.model_in_use(
            ticket.owner, str(fleet.deliver_as), fleet.devices, fleet.labels
        )

    def objection(self, just_passed: Sequence[Replacement]) -> Objection | None:
        """Return why the model must be held back, if it must.

        `just_passed` are the runs that have ended at the same moment, whose models are not offered yet.
        """
        ticket = self._ticket
        offer = self._offer
        if offer is not None and offer.key == self._own_key:  # the hub was killed before it stored the end
            return None
        if offer is not None and offer.number < ticket.number and offer.submitted > ticket.time_of_offer:
            text = f"the model of run {offer.number} was put into use after this run's submission"
            return Objection(HoldCode.ROLLED_BACK, text)
        if not Gate.of(ticket.fleet).not_worse:
            return None
        for other in just_passed:
            if other._path == self._path and not other._sites.keys().isdisjoint(self._sites):
                text = f"it was not compared with the model of run {other._ticket.number}; {_SUBMIT_AGAIN}"
                return Objection(HoldCode.COMPARED_MODEL_REPLACED, text)
        if ticket.in_use is None:
            return self._model_at_any_site()
        if offer is None or offer.checksum != ticket.in_use.checksum:
            return _no_longer_in_use(ticket.in_use, offer)
        return self._unused_at_most_sites(offer)

    def _model_at_any_site(self) -> Objection | None:
        """Object if a site has a model, although none was in use at the submission.

        The run of that model may be deleted, may have had only some of the sites, or may have ended later.
        """
        for site in self._sites:
            offered = self._deliveries.keys_meant_for(site).get(self._path)
            for key in (offered, self._histories.of(site).models.get(self._path)):
                if key and key != self._own_key:
                    text = (
                        f"it cannot be compared with the model of {site}, from run {number_in_key(key)}: at "
                        "the submission, the hub did not offer that model to all sites of this run"
                    )
                    advice = "" if self._offer is None else f"; {_SUBMIT_AGAIN}"
                    return Objection(HoldCode.NOT_COMPARED, text + advice)
        return None

    def _unused_at_most_sites(self, compared: Offer) -> Objection | None:
        """Object if more sites have stored the compared model and use another one than use it."""
        delivery = self._deliveries.find(compared.owner, compared.number)
        assert delivery is not None
        users = Counter[str]()
        for site in self._sites:
            receipt = delivery.receipts.get(site)
            if receipt is not None and receipt.state == STORED:
                # A site that gets a later offer with this name no longer updates the receipt.
                key = self._histories.of(site).models.get(self._path) or receipt.in_use
                if key != "":  # a stored receipt has None if the site uses an unknown model
                    users["it" if key == compared.key else "another"] += 1
        if users["another"] <= users["it"]:
            return None
        text = (
            f"it was compared with the model of run {compared.number}, but {users['another']} of the "
            f"{users.total()} sites that have stored that model use another one, as after the hub was "
            "restored from a backup; test it against the model of such a site, or return the sites to the "
            f"compared one with 'roleml deliver {compared.number}' and submit the run again"
        )
        return Objection(HoldCode.COMPARED_MODEL_UNUSED, text)


def _no_longer_in_use(compared: ComparedModel, offer: Offer | None) -> Objection:
    if offer is None:
        fate = "which the hub no longer offers; put a model into use with 'roleml deliver', and submit again"
    else:
        fate = f"but that of run {offer.number} is in use now; {_SUBMIT_AGAIN}"
    text = f"it was compared with the model of run {compared.number}, {fate}"
    return Objection(HoldCode.COMPARED_MODEL_REPLACED, text)
