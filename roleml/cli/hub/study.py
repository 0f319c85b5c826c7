"""The step of `roleml submit` that learns the columns, categories and scales from a study of all devices."""

from __future__ import annotations

import tempfile
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Any

from roleml.cli.hub.user import say
from roleml.experiments.short_form.options import FEDERATED
from roleml.experiments.short_form.trees_and_statistics import uses_columns
from roleml.hub.at_user.client import HubClient
from roleml.hub.at_user.downloads import RunCopy
from roleml.hub.at_user.packing import Draft
from roleml.hub.at_user.schema_study import has_noise, schema_from_study, secure_sum_threshold, study_options
from roleml.hub.common.messages import DeviceView, RunView
from roleml.hub.common.submission import Submission
from roleml.hub.site_rules.proposal import readings_in
from roleml.library.conductor.helpers import match_actors
from roleml.messaging.exceptions import MsgConnectionError
from roleml.runs.statistics.result import Statistics
from roleml.shared.usage import CommandError


def completed(
    client: HubClient, draft: Draft, submission: Submission, follow: Callable[[int], RunView | None]
) -> Submission:
    """Return a short form with the categories of all devices, if it has those of the submitter's data.

    If no study can find them, warn, and return the submission as it is.
    """
    schemas = (each["schema"] for each in readings_in(submission.study.config["roles"]) if each.get("schema"))
    own: dict[str, Any] = next(schemas, {})
    if all(each["kind"] != "category" for each in own.get("inputs", ())) or draft.options.get("schema"):
        return submission
    if not (reason := _why_no_study(client, draft)):
        if not draft.options.get("target"):
            draft = replace(draft, settings={**draft.settings, "target": own["target"]})
        try:
            if (schema := studied_schema(client, draft, None, follow)) is not None:
                return draft.with_schema(schema).submission()
            reason = "the study has not finished"
        except CommandError as error:
            reason = str(error)
    say(f"warning: categories that your data lack count as missing, since {reason}")
    return submission


def _why_no_study(client: HubClient, draft: Draft) -> str:
    advice = "; --study finds those of all devices"
    if has_noise(draft.options):
        return f"a study has no noise{advice}"
    if draft.options.get("script") or draft.options.get("model") != "mlp":
        return f"your model may need this number of inputs{advice}"
    try:
        online = sum(each.state in ("free", "busy") for each in _devices(client, draft))
    except MsgConnectionError:
        return "the hub is offline"
    needed = max(draft.fleet.at_least or 1, secure_sum_threshold(draft.options))
    return "" if online >= needed else f"too few devices are online{advice}"


def studied_schema(
    client: HubClient, draft: Draft, asked: int | None, follow: Callable[[int], RunView | None]
) -> dict[str, Any] | None:
    """Return the option `schema`, or None if the study has not finished.

    ``asked`` is the value of --study: the number of an earlier study, or 0 for a new one. ``follow`` shows a
    run until it ends.
    """
    if FEDERATED not in draft.config or uses_columns(draft.config) or not draft.options.get("data"):
        raise CommandError("--study is for a section 'federated' with 'data'; trees and statistics need none")
    options = draft.options
    if options.get("schema"):
        raise CommandError("the run has its own 'schema'; remove that option, or --study")
    if asked is None and has_noise(options):
        raise CommandError(
            "this run has noise, and a study of the devices would reveal exact means without it. To allow "
            "that, add --study; else add 'schema: !include schema.json', and make that file from public or "
            "invented rows: roleml data SAMPLE --json"
        )
    number = asked or _submit(client, draft)
    try:
        view = follow(number)
    except KeyboardInterrupt:
        say(f"the study goes on, and the training is not submitted; to continue, add --study {number}")
        raise
    if view is None or view.state != "finished":
        return None
    with tempfile.TemporaryDirectory() as folder:
        RunCopy(client, number, Path(folder), [".json"]).update(view)
        result = Statistics.read(Path(folder))
    if result is None:
        raise CommandError(f"run {number} is not a study; for a new one, write --study without a number")
    schema = schema_from_study(result.study, options)
    say(
        f"the study of {', '.join(result.study['clients'])} gives the inputs "
        f"{', '.join(each['name'] for each in schema['inputs'])}; to use it again, add --study {number}"
    )
    return schema


def _devices(client: HubClient, draft: Draft) -> list[DeviceView]:
    wish = draft.fleet
    return [
        each
        for each in client.overview().devices
        if match_actors([each.name], wish.devices) and set(wish.labels) <= set(each.labels)
    ]


def _submit(client: HubClient, draft: Draft) -> int:
    least = max((each.min_count for each in _devices(client, draft)), default=1)
    number = client.submit(draft.as_study(study_options(draft.options, least)).submission())
    if number is None:
        raise MsgConnectionError("the hub is offline, so the study cannot begin; submit the run again later")
    say(f"run {number} is a study of the devices' columns, categories and scales; the training follows it")
    return number
