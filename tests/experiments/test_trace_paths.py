"""The path of a trace starts at the file that names it, wherever the run starts."""

from __future__ import annotations

from pathlib import Path

import pytest

from roleml.cli.main import main
from roleml.shared.yaml_files import save_yaml
from roleml.simulation.command_line import read_experiment
from roleml.simulation.sweep.plan import planned

SHORT = "federated:\n  model: mlp\n  data: t.csv\n  target: label\n  clients: 2\n"
COMPLETE = "profiles: [{name: client1}]\n"


@pytest.mark.parametrize(
    ("config", "devices"),
    [
        (SHORT + "  devices: {trace: fleet/week.csv}", None),
        (SHORT + "  devices: fleet/devices.yaml", None),
        (COMPLETE + "experiment: {devices: {client.*: {trace: fleet/week.csv}}}", None),
        (COMPLETE + "experiment: {devices: !include fleet/devices.yaml}", None),
        (COMPLETE, "study/fleet/devices.yaml"),
    ],
)
def test_a_saved_configuration_finds_its_trace(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, config: str, devices: str | None
) -> None:
    monkeypatch.chdir(tmp_path)
    (fleet := tmp_path / "study/fleet").mkdir(parents=True)
    (fleet / "week.csv").write_text("a,0,10\n")
    (fleet / "devices.yaml").write_text("client.*: {trace: week.csv}")
    Path("study/t.csv").write_text("a,label\n" + "".join(f"{n},{'xy'[n % 2]}\n" for n in range(80)))
    Path("study/config.yaml").write_text(config)
    assert main(["check", "study/config.yaml"]) == 0
    experiment = read_experiment("study/config.yaml", devices)
    (of_sweep,) = planned(experiment, {}, 1, tmp_path / "sweep")
    for saved in (experiment.portable().config, of_sweep.config):
        save_yaml(Path("saved.yaml"), saved)
        assert read_experiment("saved.yaml").devices == {"client.*": {"trace": str(fleet / "week.csv")}}
