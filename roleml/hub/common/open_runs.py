"""The runs that can be open, and the reasons against all others. Nothing that a run names is imported."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from typing import Any

from roleml.library.algorithms.names import WITH_PERSONAL_MODELS
from roleml.library.conductor.clients import ClientNames
from roleml.library.conductor.fleet import FleetOptions
from roleml.runs.config_reader import element_of, find_step, is_class, options_of, role_at, steps_of, type_of
from roleml.runs.settings import settings as values_in
from roleml.shared.collections.nested import mapping_at, value_at

#: the same as `LARGEST_GROUP` of the rotation, which a hub's own process does not import
LARGEST_SUM = 64

_ASYNC_SERVER = "roleml.library.architectures.asynchronous.BufferedServer"
#: the servers that ask a sample of the sites for sums
_SAMPLING_SERVERS = ("statistics-server", "roleml.hub.execution.format_survey.FormatCollector")
_NEEDS_ALL_SITES = "needs the same sites from start to end"
_PERSONAL = "gives each site a personal model, and most sites of a fleet would have none, or an old one"
_ALGORITHMS = {
    "scaffold": "resets its correction whenever a client leaves",
    **dict.fromkeys(WITH_PERSONAL_MODELS, _PERSONAL),
}
_CHOOSES_A_ROUND = (
    "compares rounds, but the validating sites change with each round, and the server has no validation set "
    "of its own. The result is the last model"
)
#: the options of a training or of its coordinator that an open run cannot honour
_REFUSED = {
    "metric": _CHOOSES_A_ROUND,
    "patience": _CHOOSES_A_ROUND,
    "wait_for_lost": "waits for particular sites",
    "min_clients": "waits for particular sites",
    "late_weight": "needs a late site in the next round, when it rests",
    "baselines": "lets each site train alone, and so needs all of them",
    "script": "keeps its state in a process, which ends whenever its site rests",
    "test_only": "tests a model on all sites, and not on a sample",
}


def objection_to_options(options: Mapping[str, Any], *, server_validates: bool = False) -> str:
    """Return why a training with these options of `federated.train` cannot be open, or "".

    `server_validates` says that the server has a validation set, on which it can compare rounds.
    """
    return _first_sentence(_objections_to_options(options, server_validates))


def objection_to_personal_models(fleet: FleetOptions) -> str:
    """Return why a run whose algorithm declares personal models cannot have this `fleet`, or ""."""
    if not fleet.open:
        return ""
    return _first_sentence(iter([f"its algorithm {_PERSONAL}; use fedavg, fedprox or fedadam"]))


def objection_to_run(config: Mapping[str, Any], fleet: FleetOptions, actors: Collection[str]) -> str:
    """Return why a run cannot have the options for open runs in its section `fleet`, or "".

    The arguments are those of its `Study`.
    """
    if fleet.open:
        return _first_sentence(_objections_to_run(config, fleet, actors))
    for key in ("sample_size", "draw_seed"):
        if value_at(config, "fleet", key) is not None:
            return f"{key!r} is only for open runs; remove it from 'fleet', or add 'open: true'"
    return ""


def cohort_size(config: Mapping[str, Any]) -> int | None:
    """Return the number of sites that train at the same time in an open run, or None for statistics."""
    options = options_of(role_at(config, "server", "coordinator"))
    size = value_at(options, "fedbuff", "concurrency") or options.get("per_round") or options.get("clients")
    return None if size is None else int(size)


def _first_sentence(objections: Iterator[str]) -> str:
    objection = next(objections, "")
    return objection and f"this run cannot be open: {objection}"


def _objections_to_options(options: Mapping[str, Any], server_validates: bool) -> Iterator[str]:
    architecture = _type_without_module(options.get("architecture")) or "server"
    if options.get("model") == "trees":
        yield f"boosting trees {_NEEDS_ALL_SITES}; train another 'model', such as mlp"
    if architecture not in ("server", "async"):
        yield f"the architecture {architecture} {_NEEDS_ALL_SITES}; use server or async"
    for name, reason in _REFUSED.items():
        if options.get(name) and not (server_validates and reason is _CHOOSES_A_ROUND):
            yield f"{name!r} {reason}; remove it"
    per_round = options.get("per_round")
    if per_round is None:
        yield "'per_round' is missing; write the number of sites that train in a round, such as 10"
    if type(per_round) is not int:
        yield f"'per_round' is {per_round}, but the fleet has no fixed size; write one number of sites"
    algorithm = _type_without_module(options.get("algorithm"))
    if algorithm in _ALGORITHMS:
        yield f"the algorithm {algorithm} {_ALGORITHMS[algorithm]}; use fedavg, fedprox or fedadam"
    if options.get("sampling") == "poisson":
        yield "Poisson sampling claims privacy that sites which come and go do not have; remove 'sampling'"


def _objections_to_run(
    config: Mapping[str, Any], fleet: FleetOptions, actors: Collection[str]
) -> Iterator[str]:
    roles = mapping_at(config, "roles")
    texts = {each.value for each in values_in(config) if isinstance(each.value, str)}
    has_usual_actors = roles.keys() == {ClientNames.ALL, "server"}
    if actors:
        yield "it names its clients' actors; use the section 'federated', in which each site is a client"
    if not has_usual_actors or mapping_at(roles, ClientNames.ALL).keys() != {"trainer"}:
        yield "its sites need one role 'trainer' below one server; use the architecture server or async"
    if ClientNames.COUNT in texts:
        yield (
            "the penalty of a linear model needs the number of clients, which changes; use SGDClassifier, "
            "SGDRegressor or mlp"
        )
    if any(text.startswith((f"{ClientNames.ALL}#", f"{ClientNames.ALL}@")) for text in texts):
        yield "it divides its sites into fixed groups; use the architecture server or async"
    if ClientNames.ALL in str(value_at(config, "relationship_rules", ClientNames.ALL)):
        yield "its sites can know only the server, and not each other; remove their 'relationship_rules'"
    coordinator = role_at(config, "server", "coordinator")
    if not any(is_class(coordinator, name) for name in _SAMPLING_SERVERS):
        yield from _objections_to_server(mapping_at(roles, "server"))
    yield from _objections_to_sample(fleet, coordinator)


def _objections_to_server(roles: Mapping[str, Any]) -> Iterator[str]:
    """Yield the objections to the roles of a training's server, in the words of `federated.train`."""
    coordinator = roles.get("coordinator")
    options = dict(options_of(coordinator))
    if is_class(coordinator, "coordinator"):
        options["per_round"] = options.get("clients")
        for name, cls in (("client-selector", "random-selector"), ("configurator", "configurator")):
            if not is_class(roles.get(name), cls):
                yield f"the rotation draws its cohorts, and all of them train; remove your own {name!r}"
    elif not is_class(coordinator, _ASYNC_SERVER):
        yield f"its coordinator {_NEEDS_ALL_SITES}; use the architecture server or async"
    has_validation_set = element_of(coordinator, "dataset_validation") is not None
    is_metric_of_clients = str(options.get("metric")).startswith("clients.")
    yield from _objections_to_options(options, has_validation_set and not is_metric_of_clients)
    if options.get("target") is not None and not has_validation_set:
        yield f"'target' {_CHOOSES_A_ROUND}; remove it"


def _objections_to_sample(fleet: FleetOptions, coordinator: Any) -> Iterator[str]:
    """Yield the reasons why a sample's secure sums could not keep the threshold and the sites' rules."""
    secure = find_step("secure-sum", steps_of([coordinator]))
    if secure is None:
        return
    threshold = secure["threshold"] if isinstance(secure.get("threshold"), int) else 2
    if threshold > LARGEST_SUM:
        yield f"its sums over samples have at most {LARGEST_SUM} sites; lower the 'threshold' of secure-sum"
    smallest = max(threshold, min(fleet.at_least or 1, LARGEST_SUM))
    if fleet.sample_size < smallest:
        yield f"'sample_size' is {fleet.sample_size}, and its secure sums need {smallest} sites; raise it"


def _type_without_module(option: Any) -> str:
    """Return the name in an option such as `algorithm`, in lower case and without its module."""
    return type_of(option).rpartition(".")[2]
