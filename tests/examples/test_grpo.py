"""The example of GRPO, with a tiny model, and in a long test with the real one."""

from __future__ import annotations

import json
import re
import shutil
import statistics

import pytest
import torch
import yaml

from examples.grpo import grpo
from examples.tools import grpo_plot
from examples.tools.table import EXAMPLES_FOLDER
from roleml.testing import hosted
from tests.examples.tiny_llama import save_tiny_llama
from tests.programs import Program, run_program

pytestmark = pytest.mark.slow

FOLDER = EXAMPLES_FOLDER / "grpo"


@pytest.fixture(scope="module")
def tiny_model(tmp_path_factory):
    return save_tiny_llama(tmp_path_factory.mktemp("llama"))


def write_example(folder, model, **learner_options):
    """Copy the example with another model, and return the name of its configuration."""
    shutil.copy(FOLDER / "grpo.py", folder)
    content = yaml.safe_load((FOLDER / "config.yaml").read_text(encoding="utf-8"))
    center, *workers = content["profiles"]
    center["roles"]["learner"]["options"] = {"model": model, **learner_options}
    for worker in workers:
        worker["roles"]["worker"]["options"] = {"model": model}
    (folder / "config.json").write_text(json.dumps(content), encoding="utf-8")
    return "config.json"


def chances_in(output):
    return tuple(map(float, re.search(r"chance_before ([\d.]+), chance_after ([\d.]+)", output).groups()))


def bits_of(weights):
    return torch.cat([each.detach().ravel() for each in weights]).view(torch.int16)


def test_the_example_fits_on_a_page():
    lines = (FOLDER / "grpo.py").read_text(encoding="utf-8").splitlines()
    assert sum(bool(line.strip()) for line in lines) <= 110
    page = (FOLDER / "README.md").read_text(encoding="utf-8")
    assert all(part in page for part in ("```mermaid", "## Results", "examples/grpo/config.yaml"))


def test_a_held_out_pair_is_not_trained_in_either_order():
    training, held_out = (
        {frozenset(pair) for pair in each.tolist()} for each in (grpo.TRAINING, grpo.HELD_OUT)
    )
    assert not training & held_out
    assert len(training | held_out) == 45


def test_dithering_keeps_the_bf16_weights_and_lets_a_small_step_change_them(tiny_model):
    def changed_weights(*, dithers):
        policy = grpo.Policy(tiny_model, torch.float32)
        policy.model.lm_head.weight.data[0, :2] = torch.tensor([0.0, -0.0])
        before = bits_of(policy.bf16_weights().values())
        if dithers:
            policy.dither(seed=1)
        assert torch.equal(bits_of(policy.bf16_weights().values()), before)
        policy.improve(torch.optim.AdamW(policy.model.parameters(), 1e-6), policy.sample(seed=0))
        return int((bits_of(policy.bf16_weights().values()) != before).sum())

    assert changed_weights(dithers=True) > 2 * changed_weights(dithers=False)


def test_the_workers_end_with_the_learners_weights_bit_for_bit(tiny_model, monkeypatch):
    published = []
    bf16_weights = grpo.Policy.bf16_weights

    def record(policy):
        published.append(bf16_weights(policy))
        return published[-1]

    monkeypatch.setattr(grpo.Policy, "bf16_weights", record)
    workers = [grpo.Worker(tiny_model) for _ in range(2)]
    with hosted(grpo.Learner(tiny_model, steps=3), members={"worker": workers}) as learner:
        learner.wait_for_run()
    first, *_, last = (bits_of(weights.values()) for weights in published)
    assert not torch.equal(first, last)
    for worker in workers:
        assert torch.equal(bits_of(worker.policy.model.parameters()), last)
        assert worker.policy.model.lm_head.weight is worker.policy.model.model.embed_tokens.weight


def test_steps_on_sampled_answers_raise_the_chance_of_a_right_one(tiny_model):
    policy = grpo.Policy(tiny_model, torch.float32)
    optimizer = torch.optim.AdamW(policy.model.parameters(), 3e-4)
    before = policy.held_out_chance()
    for seed in range(60):
        policy.improve(optimizer, policy.sample(seed))
    assert policy.held_out_chance() > 2 * before


def test_a_simulation_learns_and_sends_only_changes(tmp_path, tiny_model):
    config = write_example(tmp_path, tiny_model, steps=10)
    options = ("--clock", "virtual", "--seed", "0", "--strict", "-o", "run")
    code, output = run_program(tmp_path, "roleml", "simulate", config, *options)
    assert code == 0, output
    before, after = chances_in(output)
    assert after > before
    whole, *changes = grpo_plot.bytes_of_versions(tmp_path / "run" / "record.csv")
    assert len(changes) == 9
    assert statistics.median(changes) < whole / 4
    assert grpo_plot.main([str(tmp_path / "run")]) == 0
    assert (tmp_path / "run" / "grpo.png").stat().st_size > 10_000


def test_the_plot_shows_the_last_attempt_of_a_restarted_learner(tmp_path):
    rows = ["step,name,value", "1,sent_bytes,100", "2,sent_bytes,103", "3,sent_bytes,105"]
    rows += ["1,sent_bytes,101", "1,reward,0.5", "2,sent_bytes,108"]
    (tmp_path / "record.csv").write_text("\n".join(rows), encoding="utf-8")
    assert grpo_plot.bytes_of_versions(tmp_path / "record.csv") == [101, 7]


def test_the_plot_needs_a_run_of_the_example(tmp_path, capsys):
    with pytest.raises(SystemExit):
        grpo_plot.main([str(tmp_path)])
    assert "has no run of examples/grpo" in capsys.readouterr().err


@pytest.mark.long
@pytest.mark.posix
def test_the_same_files_run_as_processes(tmp_path, tiny_model, broker_url):
    config = write_example(tmp_path, tiny_model, steps=10)
    options = ("--src", ".", "--exit-when-done", "--broker", broker_url, "-o", "run")
    code, output = run_program(tmp_path, "roleml", "batch", config, *options)
    assert code == 0, output
    assert len(grpo_plot.read_metric(tmp_path / "run" / "record.csv", "reward")) == 10
    assert "held_out_chance" in output


@pytest.mark.long
@pytest.mark.timeout(1800)
def test_smollm2_learns_the_held_out_prompts(tmp_path):
    options = ("--seed", "0", "--strict", "-o", "run")
    with Program(tmp_path, "roleml", "simulate", str(FOLDER / "config.yaml"), *options) as simulation:
        for step in range(1, 31):
            simulation.line_with(f"step {step} ")
        assert simulation.end() == 0, simulation.text
    before, after = chances_in(simulation.text)
    assert before < 0.2
    assert after > 0.95
    whole, *changes = grpo_plot.bytes_of_versions(tmp_path / "run" / "record.csv")
    assert statistics.mean(changes) < 0.04 * whole
