"""A run in which the sites describe the format of a reader's samples, since the submitter has no sample.

A site tells the shape of a sample, the task, the number of classes, and how the model takes a batch. It
tells no count, mean or name of a class. Only a signed run may use these roles.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import asdict
from pathlib import Path
from typing import Any, ClassVar

from roleml.core.context import RoleInstanceID
from roleml.core.role.base import Role
from roleml.core.role.channels import Task
from roleml.experiments.short_form.batch_format import adapt_data_to_model
from roleml.experiments.short_form.plan import Plan, SampleFormat
from roleml.experiments.short_form.sample_format import format_of_sample
from roleml.experiments.short_form.target_scaling import choose_output_scale
from roleml.library.analytics.server import TableServer
from roleml.library.data.data import Data
from roleml.library.data.schema import Schema


class FormatDescriber(Role):
    """The role of a site. It reads the data and tries the model, as a simulation does before it begins."""

    honours: ClassVar[tuple[str, ...]] = ("min_count", "requires")

    def __init__(self, training: Mapping[str, Any]) -> None:
        """
        Args:
            training: the options of `federated.train` for data and model, with the site's path as `source`.
        """
        super().__init__()
        self._options = {**training, "data": training["source"], "clients": 1}

    def state_dict(self) -> None:
        """Save nothing: after a restart, the data are read again."""

    def load_state_dict(self, state_dict: None) -> None: ...

    @Task(expand=True)
    def describe_format(self, _: RoleInstanceID) -> dict[str, Any]:
        """Return the fields of a `SampleFormat`. Raise ValueError if they would have values of the data."""
        plan = adapt_data_to_model(Plan(self._options, Path()))
        assert plan.data is not None
        own = plan.data.schema
        if own.inputs or own.mean:
            raise ValueError("the run needs the means or categories of the data, which stay at this site")
        if own.task == "regression" and choose_output_scale(plan, is_torch_module=True) is not None:
            raise ValueError("the mean of the target stays at this site; write 'scale_target: false'")
        if own.classes and not plan.options.classes:
            plan = plan.assuming(classes=_numbered_classes(plan.data))
        found = format_of_sample(plan)
        arguments = found.module_arguments
        if arguments and "failure" in arguments.get("trial", ()):  # the error may quote values
            arguments["trial"]["failure"] = "its trial has failed at a site"
        targets = len(own.target_mean)
        schema = Schema(
            own.task, plan.schema.classes, own.shape, target_mean=[0.0] * targets, target_std=[1.0] * targets
        )
        options = {name: value for name, value in found.options.items() if name != "classes"}
        return asdict(SampleFormat(schema.to_dict(), options, arguments))


def _numbered_classes(data: Data) -> list[str]:
    """Return the classes "0", "1" and so on, up to the highest label, since a site may lack some of them.

    Raise ValueError if the labels are names or codes, or if the rule `min_count` hides the highest one.
    """
    classes = data.schema.classes
    if all(name.isdecimal() and len(name) <= 3 for name in classes):
        highest = max(classes, key=int)
        hides_rows = data.size("all") < len(data.parts.indices("all"))
        if not hides_rows or classes.index(highest) in data.targets.y[data.indices("all")]:
            if data.schema.task != "classification":
                return classes
            return list(map(str, range(max(int(highest) + 1, 2))))
    raise ValueError("the names of the classes stay at this site; list all of them as 'classes'")


class FormatCollector(TableServer):
    """The role at the hub. One answer is enough for it: a site that fails here also fails the training."""

    def __init__(self) -> None:
        super().__init__(at_least=1)

    def state_dict(self) -> None:
        """Save nothing: after a restart, the sites are asked again."""

    def load_state_dict(self, state_dict: None) -> None: ...

    @Task(expand=True)
    def run(self, _: RoleInstanceID) -> dict[str, Any]:
        """Return `{"formats": ...}`, with the answer of each site by its name."""
        with self.running():
            answers = self.completely(lambda: self.each("describe-format", {}))
        return {"formats": {site.actor_name: answer for site, answer in answers.items()}}
