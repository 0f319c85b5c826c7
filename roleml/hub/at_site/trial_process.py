"""The process of an owner's trial: ``python -m roleml.hub.at_site.trial_process FOLDER``.

It builds the site's roles as the run would, under the same rules, but never starts their actor.
"""

from __future__ import annotations

import json
import os
import sys
import traceback
from collections.abc import Mapping
from contextlib import closing
from dataclasses import asdict, replace
from numbers import Real
from pathlib import Path
from typing import Any, NoReturn

from roleml.hosting.foreground import FAILED
from roleml.hub.common.submission import Submission
from roleml.hub.execution.activity import Reporter
from roleml.hub.execution.format_survey import FormatDescriber
from roleml.hub.execution.job import SUBMISSION, Job
from roleml.hub.execution.process import RunProcess
from roleml.hub.site_rules.policy import refusal_reason
from roleml.library.analytics.labels import labels_in
from roleml.library.analytics.table import ClientTable
from roleml.library.data.batching.batches import FirstBatch
from roleml.library.external_validation.roles import ModelTester
from roleml.library.floors import pay_with
from roleml.library.script_clients.loop import ONE_BATCH
from roleml.library.script_clients.roles import ScriptTrainer
from roleml.shared.process_tree import end_descendants_with_this_process
from roleml.shared.resources import volunteer_for_oom_kill
from roleml.shared.usage import CommandError


def try_job(folder: Path) -> None:
    """Try each role of the job in a folder, and print the results. Raises whatever the run's code raises."""
    job = Job.read(folder)
    submission = Submission.unpack((folder / SUBMISSION).read_bytes(), at_site=True)
    reason = refusal_reason(job.settings, job.assignment, submission)
    if reason:
        raise CommandError(f"the site refuses the run: {reason}")
    device = str(job.settings.name)
    study = submission.study
    actor_name = device
    if study.actors and device not in study.actors:
        actor_name = study.actors[0]
    labelled = {label: [device] for label in job.settings.labels}
    placed = replace(job.assignment, hosts={actor_name: device}, labelled=labelled)

    process = RunProcess(folder, job, Reporter(sys.stdout.fileno(), None), placed)
    process.keep_rules()
    pay_with(None)  # nothing leaves, so nothing is charged
    os.environ[ONE_BATCH] = "1"
    process.load_code()
    (actor,) = process.build_actors()
    with actor.ctx.activate():
        roles = {name: role for name, role in actor.roles.items() if _reads_data(role)}
        if not roles:
            raise CommandError("no role of the run has an element 'dataset', so there is no batch to try")
        for name, role in roles.items():
            sys.stdout.write(f"{name}: {_try_role(role)}\n")


def _reads_data(role: Any) -> bool:
    return isinstance(role, FormatDescriber | ScriptTrainer) or _has_element(role, "dataset")


def _has_element(role: Any, name: str) -> bool:
    return getattr(getattr(role, name, None), "implemented", False)


def _try_role(role: Any) -> str:
    """Let a role's model train or test on the first batch of its data, and return the result in words."""
    if isinstance(role, FormatDescriber):
        labels = labels_in(role.compute_terms())
        told = asdict(role.public_format(labels))
        return f"would add the labels [{', '.join(labels)}] to a sum, and send {json.dumps(told)}"
    if isinstance(role, ScriptTrainer):
        with closing(role.model()) as script:
            return f"made one pass of the script's loop{_format_metrics(script.train(None))}"
    data = role.dataset()
    if isinstance(data, ClientTable):
        data.columns("all")
        return f"read the columns {', '.join(data.describe()['kinds'])}"
    if not _has_element(role, "model"):
        raise CommandError(f"the role {role.name!r} has no element 'model' that could take a batch")
    if not isinstance(data, Mapping | tuple):  # these are one batch already
        data = FirstBatch(data)
    if isinstance(role, ModelTester):
        return f"evaluated one batch{_format_metrics(role.model().test(data))}"
    return f"trained on one batch{_format_metrics(role.model().train(data))}"


def _format_metrics(metrics: Mapping[str, Any]) -> str:
    return "".join(
        f", {name} {float(value):.4g}" for name, value in metrics.items() if isinstance(value, Real)
    )


def main(folder: Path) -> NoReturn:
    """Make the trial, print its outcome, and end the process without waiting for its threads."""
    end_descendants_with_this_process()  # else one that keeps the output open would block the owner's command
    code = FAILED
    try:
        try_job(folder)
        code = 0
    except CommandError as error:
        sys.stdout.write(f"{error}\n")
    except Exception:  # noqa: BLE001  # the process ends here, and the owner reads why
        traceback.print_exc()
    os._exit(code)


if __name__ == "__main__":
    volunteer_for_oom_kill()
    main(Path(sys.argv[1]))
