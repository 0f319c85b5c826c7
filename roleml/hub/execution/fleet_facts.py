"""The facts that the sites of an open run tell before they rest, and the caveats that follow from them.

They are appended to a file, so they outlast the server's process, and take no memory during the run.
"""

from __future__ import annotations

import json
import logging
import threading
from collections import Counter
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from concurrent.futures import wait
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

from roleml.core.role.base import Role
from roleml.hub.common.messages import ANY_SITE
from roleml.hub.common.submission import Study
from roleml.hub.execution.journal import facts_of, warning_lines
from roleml.hub.site_rules.caveats import changed_data_caveats, rare_row_caveats
from roleml.library.caveats import Caveat, merge_caveats, read_caveats
from roleml.library.recorder.logs import LogLine
from roleml.library.recorder.writers import open_to_append
from roleml.shared.accounting.scopes import measuring
from roleml.shared.collections.nested import mapping_at
from roleml.shared.overlapping import in_background
from roleml.shared.paths import exists

logger = logging.getLogger("roleml.hub")

#: A rotation waits this long for the answers of its sites.
ANSWER_S = 5.0
#: The log gets at most this many different warnings of sites, each from the first site that has it.
MOST_WARNINGS = 100
_STORED = ("checksum", "data_sets", "omits_rows", "caveats", "has_unseen_test")


class FleetFacts:
    """The answers of the sites' journals, one for each time that a site has worked."""

    def __init__(self, file: Path, asker: Role, log: Callable[[Sequence[LogLine]], object]) -> None:
        self._file = file
        self._asker = asker
        self._log = log
        self._lock = threading.Lock()
        self._warnings: set[str] = set()

    def collect(self, sites: Collection[str]) -> None:
        """Ask these sites, and store their answers. A site that is slow to answer holds up nothing."""
        asked = in_background(self._ask, sites)
        wait([asked], ANSWER_S)
        if asked.done() and asked.exception() is not None:
            logger.warning("the caveats may lack the facts of some sites: %s", asked.exception())

    def _ask(self, sites: Collection[str]) -> None:
        with measuring(messages_only=True):  # no cost of the round that is running
            facts = facts_of(self._asker, sites)
        self.add(facts)

    def add(self, facts_by_site: Mapping[str, Mapping[str, Any]]) -> None:
        """Store the facts of some sites, and log those of their warnings that are new."""
        new_lines = []
        with self._lock, open_to_append(self._file) as file:
            for site, facts in facts_by_site.items():
                stored = {name: facts.get(name) for name in _STORED}
                file.write(json.dumps({"site": site, **stored}, default=str) + "\n")
                for line in warning_lines(site, mapping_at(facts, "warnings")):
                    if line.text not in self._warnings and len(self._warnings) < MOST_WARNINGS:
                        self._warnings.add(line.text)
                        new_lines.append(line)
        self._log(new_lines)

    def count_data_sets(self) -> dict[str, int]:
        """Return the number of sites that have read the data set of each name."""
        names_by_site = {facts["site"]: facts["data_sets"] for facts in self._stored()}
        lists = [names for names in names_by_site.values() if isinstance(names, list)]
        return dict(Counter(str(name) for names in lists for name in names))

    def caveats_about_data(self, study: Study, result: object) -> list[Caveat]:
        """Return the caveats that the sites have told, and that for data which have changed."""
        caveats = []
        first_checksums: dict[str, object] = {}
        changed = set()
        for facts in self._stored():
            site = facts["site"]
            caveats += [replace(caveat, sites=(site,)) for caveat in read_caveats(facts["caveats"])]
            if first_checksums.setdefault(site, facts["checksum"]) != facts["checksum"]:
                changed.add(site)
        return [*merge_caveats(caveats), *changed_data_caveats(study, changed, result)]

    def have_unseen_tests(self) -> bool:
        """Return True if all answers say that the model of `start_from` has not trained on the test set."""
        return {facts.get("has_unseen_test") is True for facts in self._stored()} == {True}

    def caveats_about_rare_rows(self, study: Study, trained: Collection[str]) -> list[Caveat]:
        """Return the caveat of a fleet with the rule `min_count`, given the sites that have trained.

        The server does not know which sites have that rule, so the caveat names none.
        """
        omissions: dict[str, bool | None] = dict.fromkeys(trained)
        for facts in self._stored():
            omissions[facts["site"]] = omissions.get(facts["site"]) or facts["omits_rows"]
        return [replace(each, sites=()) for each in rare_row_caveats(study, omissions or {ANY_SITE: None})]

    def _stored(self) -> Iterator[dict[str, Any]]:
        if not exists(self._file):
            return
        with self._file.open(encoding="utf-8") as file:
            for line in file:
                with suppress(ValueError):  # a killed server may have left half a line
                    yield json.loads(line)
