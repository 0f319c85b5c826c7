"""One actor, whose CPU and memory use is written to `resource.log`."""

from __future__ import annotations

from typing import Any

from roleml.scripts.runner.recipes.measurement.resource.session import ResourceMeasurementSession
from roleml.scripts.runner.single import run_actor_from_cli


def run_with_resource_measurements(app_name: str = "dml", **options: Any) -> None:
    """Measure for 10 s, then run the actor that the command line describes, and continue to measure.

    `options` are those of `run_actor_from_cli`. Raises the errors of that and of
    `ResourceMeasurementSession`.
    """
    with ResourceMeasurementSession(app_name=app_name):
        run_actor_from_cli(**options)


if __name__ == "__main__":
    run_with_resource_measurements()
