"""The metrics of a hub for Prometheus. They come from one user's `Overview`, so they reveal nothing more."""

from __future__ import annotations

import logging
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence, Set
from concurrent.futures import Future, wait
from typing import Any

from prometheus_client.core import GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from roleml.cli.prometheus.collector import certificate_family
from roleml.cli.status.invitation import site_overview
from roleml.hub.at_user.client import HubClient
from roleml.hub.common.health import FAILED_STATES, Problem, end_time, hub_problems
from roleml.hub.common.messages import HUB, OPEN, DeviceView, Overview, RunView
from roleml.library.caveats import SiteAbsence
from roleml.shared.errors import RoleMLError
from roleml.shared.overlapping import in_background
from roleml.shared.printable import printable
from roleml.shared.usage import CommandError

logger = logging.getLogger("roleml.cli")


#: A hub with more sites has only their counts.
MOST_SITES_WITH_SERIES = 1000
_ONLINE = ("free", "busy", "paused")
_SITE_STATES = (*_ONLINE, "offline", "invited")
_RUN_STATES = (*OPEN, "finished", "stopped", *FAILED_STATES)
_RUN_LABELS = ["run", "owner", "name"]


def visible_overview(client: HubClient) -> Overview:
    """Return the sites and runs of a user, or a site's own state.

    Raises:
        CommandError: the hub does not admit the client as a user or a site.
        MsgConnectionError: the hub is offline.
    """
    try:
        return client.peek_overview()
    except CommandError as refusal:
        overview = site_overview(client, refusal)
    if overview.user == HUB:
        raise CommandError("the hub's own login sees no sites and runs; name the invitation of an admin")
    return overview


class _SharedCall[T]:
    """A call that may block for long. Scrapes share it until it returns, so that threads do not pile up."""

    def __init__(self, function: Callable[[], T]) -> None:
        self._function = function
        self._lock = threading.Lock()
        self._future: Future[T] | None = None

    def begin(self) -> Future[T]:
        """Start the call unless it is running, and return its future."""
        with self._lock:
            if self._future is None or self._future.done():
                self._future = in_background(self._function)
            return self._future


class HubCollector(Collector):
    """A collector that asks a hub at each scrape, and answers within `timeout_s` even if the hub does not.

    `certificates` returns the end of each certificate in seconds since 1970, by holder. A certificate that
    can no longer be read keeps its last known end, so that its alert holds.
    """

    def __init__(
        self,
        overview: Callable[[], Overview],
        certificates: Callable[[], Mapping[str, float]],
        timeout_s: float,
    ) -> None:
        self._overview = _SharedCall(overview)
        self._certificates = _SharedCall(certificates)
        self._timeout_s = timeout_s
        self._failure = ""
        self._certificate_ends: dict[str, float] = {}

    def describe(self) -> Iterator[Metric]:
        """Return no metrics in advance, so that the exporter can start before the hub."""
        return iter(())

    def collect(self) -> Iterator[Metric]:
        answer = self._overview.begin()
        certificates = self._certificates.begin()
        calls: list[Future[Any]] = [answer, certificates]
        wait(calls, self._timeout_s)
        overview = self._overview_in(answer)
        if certificates.done():
            self._certificate_ends = {**self._certificate_ends, **certificates.result()}
        yield GaugeMetricFamily("roleml_hub_online", "1 if the hub has answered.", overview is not None)
        if overview is not None:
            yield from hub_families(overview, self._certificate_ends)
        yield certificate_family(self._certificate_ends)

    def _overview_in(self, answer: Future[Overview]) -> Overview | None:
        """Return the hub's answer, or None. A cause is logged once, not at each scrape."""
        failure = f"it has not answered within {self._timeout_s:g} s (--timeout)"
        if answer.done():
            try:
                overview = answer.result()
            except RoleMLError as error:
                failure = str(error)
            else:
                self._failure = ""
                return overview
        if failure != self._failure:
            logger.warning("no metrics of the hub: %s", failure)
        self._failure = failure
        return None


def hub_families(overview: Overview, certificates: Mapping[str, float]) -> Iterator[Metric]:
    """Yield the metrics of a hub's sites and runs. Their number does not grow with the runs that end."""
    yield GaugeMetricFamily(
        "roleml_hub_paused", "1 if the hub runs no servers, as with a full disk.", bool(overview.paused)
    )
    sites = overview.all_devices
    names_sites = len(sites) <= MOST_SITES_WITH_SERIES
    problems = hub_problems(overview, certificates, time.time())
    needing_attention = {problem.site for problem in problems if problem.code.needs_attention}
    yield _problem_series(problems, names_sites=names_sites)
    yield from _site_counts(sites, needing_attention)
    if names_sites:
        yield from _site_series(sites, needing_attention)
    yield from _run_counts(overview.runs)
    paused_sites = {site.name for site in sites if site.state == "paused"}
    yield from _open_run_series([run for run in overview.runs if run.state in OPEN], paused_sites)
    yield _last_failure(overview.runs)


def _problem_series(problems: Sequence[Problem], *, names_sites: bool) -> Metric:
    """Return a series for each problem. Problems with the same labels share one."""
    family = GaugeMetricFamily(
        "roleml_hub_problem",
        "A current problem of the hub, a site or a run: 2 if it should raise an alert, and otherwise 1.",
    )
    series = dict.fromkeys((each.code, each.site if names_sites else "", each.run) for each in problems)
    for code, site, run in series:
        labels = {"code": code.label}
        if site:
            labels["site"] = site
        if run is not None:
            labels["run"] = str(run)
        family.add_sample(family.name, labels, 2 if code.alerts else 1)
    return family


def _count_by_state(name: str, description: str, states: Sequence[str], numbers: Counter[str]) -> Metric:
    """Return a gauge with a series for each state, even if its number is 0."""
    family = GaugeMetricFamily(name, description, labels=["state"])
    for state in states:
        family.add_metric([state], numbers[state])
    return family


def _site_counts(sites: Sequence[DeviceView], needing_attention: Set[str]) -> Iterator[Metric]:
    numbers = Counter(site.state for site in sites)
    yield _count_by_state(
        "roleml_hub_sites", "Sites in each state. An invited site has never joined.", _SITE_STATES, numbers
    )
    yield GaugeMetricFamily(
        "roleml_hub_sites_online",
        "Sites that are free, busy or paused.",
        sum(numbers[state] for state in _ONLINE),
    )
    yield GaugeMetricFamily(
        "roleml_hub_sites_needing_attention",
        "Sites with a problem, which 'roleml devices --attention' names.",
        len(needing_attention),
    )


def _site_series(sites: Sequence[DeviceView], needing_attention: Set[str]) -> Iterator[Metric]:
    online = GaugeMetricFamily("roleml_hub_site_online", "1 if the site is online.", labels=["site"])
    joined = GaugeMetricFamily("roleml_hub_site_joined", "1 if the site has ever joined.", labels=["site"])
    attention = GaugeMetricFamily(
        "roleml_hub_site_needs_attention", "1 if the site has a problem.", labels=["site"]
    )
    for site in sites:
        online.add_metric([site.name], site.state in _ONLINE)
        joined.add_metric([site.name], site.state != "invited")
        attention.add_metric([site.name], site.name in needing_attention)
    yield from (online, joined, attention)


def _run_counts(runs: Sequence[RunView]) -> Iterator[Metric]:
    numbers = Counter(run.state for run in runs)
    yield _count_by_state(
        "roleml_hub_runs",
        "Runs in each state, without those that the hub has archived.",
        _RUN_STATES,
        numbers,
    )
    yield GaugeMetricFamily(
        "roleml_hub_models_held_back",
        "Runs whose models the hub has held back, without those that it has archived.",
        sum(bool(run.held_back) for run in runs),
    )


def _open_run_series(runs: Sequence[RunView], paused_sites: Set[str]) -> Iterator[Metric]:
    def family(name: str, description: str, *more_labels: str) -> GaugeMetricFamily:
        return GaugeMetricFamily(f"roleml_hub_run_{name}", description, labels=[*_RUN_LABELS, *more_labels])

    running = family("running", "1 if the run is running, and 0 while it is queued.")
    hanging = family("hanging", "1 if a process of a running run seems to hang.")
    paused = family("paused", "1 if a running run waits for a paused site, as outside of its hours.")
    done = family("rounds_done", "Completed rounds of a running run.")
    planned = family("rounds_planned", "Planned rounds of a running run.")
    scores = family("score", "Latest value of a metric of a running run.", "metric")
    for run in runs:
        labels = _labels_of(run)
        running.add_metric(labels, run.state == "running")
        if run.state != "running":
            continue
        hanging.add_metric(labels, bool(run.hanging))
        paused.add_metric(labels, _waits_for_paused_site(run, paused_sites))
        rounds_done, rounds_planned = run.rounds
        done.add_metric(labels, rounds_done)
        if rounds_planned is not None:
            planned.add_metric(labels, rounds_planned)
        for metric, value in run.metrics.items():
            scores.add_metric([*labels, printable(metric)], value)
    yield from (running, hanging, paused, done, planned, scores)


def _waits_for_paused_site(run: RunView, paused_sites: Set[str]) -> bool:
    """Return True if a paused site holds up a running run. A site that the run goes on without does not."""
    if not paused_sites.isdisjoint(run.waiting):
        return True
    if run.fleet is None:
        return False
    has_too_few_sites = bool(run.reason)  # the only reason that an open run has while it is running
    return has_too_few_sites and bool(run.fleet.absent.get(SiteAbsence.PAUSED.value))


def _last_failure(runs: Sequence[RunView]) -> Metric:
    """Return the end of the last failed run. Unlike a count, it still grows when old runs are archived."""
    family = GaugeMetricFamily(
        "roleml_hub_last_failure_timestamp_seconds",
        "End of the last run that has failed or was refused, in seconds since 1970.",
        labels=_RUN_LABELS,
    )
    last = max((run for run in runs if run.state in FAILED_STATES), key=end_time, default=None)
    if last is not None:
        family.add_metric(_labels_of(last), end_time(last))
    return family


def _labels_of(run: RunView) -> list[str]:
    return [str(run.number), run.owner, printable(run.name)]
