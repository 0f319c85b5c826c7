"""The examples of `WorkerPool` and `LatestValue`, on the virtual clock and as processes."""

from __future__ import annotations

import ast
import csv
import json
import os
import re
import shutil
import signal
from contextlib import ExitStack

import pytest
import yaml

import roleml.essentials as rml
from examples.tools import rl_plot
from examples.tools.table import EXAMPLES_FOLDER
from roleml.core.actor.checkpoints import read_saved_roles
from roleml.testing import hosted
from tests.actors import DEADLINE_S, Actors, at, wait_until
from tests.hub.world import world_on
from tests.programs import Program, run_program

PROMPT, COUNT = "The history of the city began when", 12
MODEL = "distilbert/distilgpt2"
RL = str(EXAMPLES_FOLDER / "rl" / "config.yaml")
#: A hundred seeds, in five sweeps. On a slow and busy machine, each seed takes almost a minute.
SEEDS = [
    pytest.param(range(first, first + 20), id=f"{first}-{first + 19}", marks=pytest.mark.timeout(2400))
    for first in range(0, 100, 20)
]
STUCK_CENTRE = """
import time

import reinforce
import roleml.essentials as rml


class Buffer(reinforce.Buffer):
    @rml.Task(expand=True, self_contained=True)
    def put(self, worker, **episode):
        time.sleep(20)


class Learner(reinforce.Learner):
    def run(self):
        for is_final in (False, True):
            self.policy.publish({"version": 0, "is_final": is_final}, {"theta": self.state[0]})
            time.sleep(30)
"""


@pytest.mark.parametrize(("folder", "most"), [("rl", 100), ("pipeline", 110)])
def test_an_example_fits_on_a_page(folder, most):
    (module,) = (EXAMPLES_FOLDER / folder).glob("*.py")
    assert sum(bool(line.strip()) for line in module.read_text(encoding="utf-8").splitlines()) <= most
    page = module.with_name("README.md").read_text(encoding="utf-8")
    assert all(part in page for part in ("```mermaid", "## Results", f"examples/{folder}/config.yaml"))


def simulate(folder, config, *options):
    code, output = run_program(
        folder, "roleml", "simulate", config, "--clock", "virtual", "--strict", "-o", "run", *options
    )
    assert code == 0, output
    assert "Traceback" not in output
    return output


def run_as_processes(folder, config, broker_url, cue, choose_victim):
    """Return the output of `roleml batch`. At the first line with the `cue`, one actor is killed."""
    options = ["--exit-when-done", "--restart", "on-failure", "--broker", broker_url, "-o", "run"]
    options += ["--src", str((folder / config).parent), "--checkpoint", "saved"]
    actors = Actors()
    actors.broker = broker_url
    try:
        observer = actors.start("observer")
        with Program(folder, "roleml", "batch", config, *options) as batch:
            victim = choose_victim(batch.line_with(cue))
            os.kill(observer.reports_of([victim], DEADLINE_S)[victim]["pid"], signal.SIGKILL)
            assert batch.end() == 0, batch.text
            return batch.text
    finally:
        actors.stop()


def sweep_with_crashes(folder, config, devices, seeds):
    """Run a sweep with slow links and random crashes of each actor, and return the folders of its runs."""
    content = yaml.safe_load((folder / config).read_text(encoding="utf-8"))
    content["experiment"] |= {"devices": {".*": {**devices, "latency_ms": [50, 300]}}, "clock": "virtual"}
    content["experiment"]["actor"] = {"checkpoint": "$run/checkpoints", "src": str((folder / config).parent)}
    (folder / "crashes.json").write_text(json.dumps(content), encoding="utf-8")
    flags = ("--seed", str(seeds.start), "--seeds", str(len(seeds)), "--strict", "-o", "sweep")
    with Program(folder, "roleml", "sweep", "crashes.json", *flags) as sweep:
        for _ in seeds:
            sweep.line_with("seed=")
        assert sweep.end() == 0, sweep.text
    return [folder / "sweep" / f"seed={seed}" for seed in seeds]


def crashed_actors(runs):
    logs = "".join((run / "logs.jsonl").read_text(encoding="utf-8") for run in runs)
    return set(re.findall(r"(\w+) crashes", logs))


def logged_versions(run):
    with (run / "record.csv").open(encoding="utf-8", newline="") as file:
        return [int(row["step"]) for row in csv.DictReader(file) if row["name"] == "mean_return"]


def result_of(folder):
    return json.loads((folder / "run" / "run.json").read_text(encoding="utf-8"))["result"]


def curves_at_goal(folder, output):
    assert int(re.search(r"a mean return of (\d+) after \d+ episodes", output)[1]) >= 475
    curves = rl_plot.read_curves(folder / "run" / "record.csv")
    assert curves["mean_return"][-1][1] >= 475
    return curves


@pytest.mark.long
def test_the_learner_reaches_its_goal_with_a_slow_worker_and_a_killed_one(tmp_path):
    curves = curves_at_goal(tmp_path, simulate(tmp_path, RL))
    assert result_of(tmp_path)["mean_return"] == pytest.approx(curves["mean_return"][-1][1])
    assert max(lag for _, lag in curves["lag_slow"]) > rl_plot.MAX_LAG
    before = [time_s for time_s, _ in curves["lag_killed"] if time_s < 8.5]
    after = [lag for time_s, lag in curves["lag_killed"] if time_s >= 8.5]
    assert max(before) < 4.5
    assert after[0] <= 1  # the new process has begun with the latest policy
    assert rl_plot.main([str(tmp_path / "run")]) == 0
    assert (tmp_path / "run" / "rl.png").stat().st_size > 10_000


@pytest.mark.long
def test_the_learner_continues_with_its_last_version(tmp_path):
    crash = "devices={center: {running: [[0, 6], [7, null]]}}"
    curves_at_goal(tmp_path, simulate(tmp_path, RL, "--checkpoint", "saved", "--set", crash))
    versions = logged_versions(tmp_path / "run")
    assert versions == list(range(1, len(versions) + 1))
    assert crashed_actors([tmp_path / "run"]) == {"center"}


@pytest.mark.long
@pytest.mark.slow
@pytest.mark.parametrize("seeds", SEEDS)
def test_the_learner_reaches_its_goal_although_each_actor_crashes(tmp_path, seeds):
    runs = sweep_with_crashes(tmp_path, RL, {"mean_running_s": 5, "mean_crashed_s": 2}, seeds)
    for run in runs:
        versions = logged_versions(run)
        assert versions == list(range(1, len(versions) + 1)), run
        curves = rl_plot.read_curves(run / "record.csv")
        assert curves.pop("mean_return")[-1][1] >= 475
        assert min(lag for curve in curves.values() for _, lag in curve) == 0
    assert crashed_actors(runs) == {"center", "fast1", "fast2", "slow", "killed"}


@pytest.mark.parametrize("first_crash_s", [1, 6], ids=["awaited", "timed out"])
def test_a_worker_plays_on_if_three_crashes_interrupt_one_episode(tmp_path, first_crash_s):
    shutil.copy(EXAMPLES_FOLDER / "rl" / "reinforce.py", tmp_path)
    (tmp_path / "stuck.py").write_text(STUCK_CENTRE, encoding="utf-8")
    content = yaml.safe_load((EXAMPLES_FOLDER / "rl" / "config.yaml").read_text(encoding="utf-8"))
    content["profiles"][0]["roles"] = {"buffer": "stuck.Buffer", "learner": "stuck.Learner"}
    del content["experiment"]["result"]
    crashes_s = [first_crash_s + n for n in range(3)]
    starts_s = [0, *(time_s + 0.5 for time_s in crashes_s)]
    running = list(zip(starts_s, [*crashes_s, None], strict=True))
    content["experiment"]["devices"] = {"center": {"running": running}}
    (tmp_path / "stuck.json").write_text(json.dumps(content), encoding="utf-8")
    assert "an episode is lost: center/buffer.put was dead-lettered" in simulate(tmp_path, "stuck.json")


def test_the_learner_drops_episodes_of_old_versions_and_of_versions_that_it_has_lost():
    from examples.rl.reinforce import Learner

    class Buffer(rml.Role):
        versions = iter([56, 6, 1, 2, 5])

        @rml.Service(expand=True)
        def take(self, _):
            return {"worker": "a", "version": next(self.versions)}

    class Taking(Learner):
        def run(self):
            self.taken = [self.take_fresh_episode(5)["version"] for _ in range(2)]

    with hosted(Taking(), members={"buffer": [Buffer()]}) as learner:
        learner.wait_for_run()
    assert learner.role.taken == [2, 5]


def test_the_plot_needs_a_run_of_the_example(tmp_path, capsys):
    with pytest.raises(SystemExit):
        rl_plot.main([str(tmp_path)])
    assert "has no run of examples/rl" in capsys.readouterr().err


@pytest.mark.long
@pytest.mark.posix
@pytest.mark.parametrize("victim", ["killed", "center"])
def test_the_learner_reaches_its_goal_as_processes(tmp_path, broker_url, victim):
    output = run_as_processes(tmp_path, RL, broker_url, "mean_return", lambda _: victim)
    assert ("role learner continues from the checkpoint" in output) == (victim == "center")
    assert "no progress" not in output
    versions = logged_versions(tmp_path / "run")
    assert versions == sorted(versions)
    curves = curves_at_goal(tmp_path, output)
    assert {name for name in curves if name.startswith("lag_")} == {
        f"lag_{worker}" for worker in ("fast1", "fast2", "slow", "killed")
    }


@pytest.mark.long
@pytest.mark.posix
@pytest.mark.parametrize("next_folder", ["saved", "empty"])
def test_all_workers_end_with_a_centre_that_was_killed(tmp_path, broker_url, next_folder):
    def start(actor, checkpoints):
        options = ["--src", str(EXAMPLES_FOLDER / "rl"), "--broker", broker_url, "--exit-when-done"]
        options += ["--actor", actor, "--checkpoint", checkpoints, "--resume"]
        program = stack.enter_context(Program(tmp_path, "roleml", "run", RL, *options))
        program.line_with("actor starts running")
        return program

    def saved_version():
        saved = read_saved_roles(tmp_path / "saved", "center")
        return saved["learner"]["state"][1] if saved else 0

    with ExitStack() as stack:
        workers = [start(name, "saved") for name in ("fast1", "fast2", "slow", "killed")]
        first = start("center", "saved")
        wait_until(lambda: saved_version() >= 20)
        first.kill()
        first.end()
        center = start("center", next_folder)
        for program in (center, *workers):
            assert program.end() == 0, program.text
            assert "no progress" not in program.text
    assert int(re.search(r"a mean return of (\d+)", center.text)[1]) >= 475
    assert ("role learner continues from the checkpoint" in center.text) == (next_folder == "saved")


def save_tiny_model(folder, attention="sdpa"):
    """Save a GPT-2 with random weights, whose next token depends on all earlier ones."""
    import torch
    import transformers
    from tokenizers import Tokenizer, models, pre_tokenizers

    vocabulary = [*dict.fromkeys(PROMPT.split()), *(f"word{n}" for n in range(200))]
    words = Tokenizer(models.WordLevel({word: n for n, word in enumerate(vocabulary)}, "word0"))
    words.pre_tokenizer = pre_tokenizers.WhitespaceSplit()
    transformers.PreTrainedTokenizerFast(tokenizer_object=words).save_pretrained(folder)
    sizes = {"n_embd": 16, "n_layer": 6, "n_head": 2, "vocab_size": len(vocabulary), "initializer_range": 0.5}
    config = transformers.GPT2Config(**sizes, bos_token_id=None, eos_token_id=None)
    with torch.random.fork_rng():
        torch.manual_seed(0)
        transformers.GPT2LMHeadModel(config).save_pretrained(folder)
    file = folder / "config.json"
    settings = json.loads(file.read_text(encoding="utf-8")) | {"attn_implementation": attention}
    file.write_text(json.dumps(settings), encoding="utf-8")


def text_of_whole_model(name, count):
    import torch
    import transformers

    model = transformers.AutoModelForCausalLM.from_pretrained(name)
    tokenizer = transformers.AutoTokenizer.from_pretrained(name)
    tokens = model.generate(torch.tensor([tokenizer.encode(PROMPT)]), max_new_tokens=count, do_sample=False)
    return tokenizer.decode(tokens[0])


def copy_pipeline(folder, old, new):
    shutil.copytree(EXAMPLES_FOLDER / "pipeline", folder, dirs_exist_ok=True)
    config = folder / "config.yaml"
    config.write_text(config.read_text(encoding="utf-8").replace(old, new), encoding="utf-8")


def shown_tokens(output):
    """Return the replicas and the texts of the tokens that the reader has printed."""
    shown = re.findall(r"\b(tail\d): (['\"].*)", output)
    return [tail for tail, _ in shown], [ast.literal_eval(text) for _, text in shown]


def final_text(output):
    return ast.literal_eval(re.search(r"['\"]The history.*", output)[0])


@pytest.mark.long
@pytest.mark.slow
@pytest.mark.parametrize("attention", ["sdpa", "eager"])
def test_the_pipeline_gives_the_whole_models_text_although_a_replica_and_the_head_are_killed(
    tmp_path, attention
):
    save_tiny_model(tmp_path / "tiny", attention)
    copy_pipeline(tmp_path, MODEL, str(tmp_path / "tiny"))
    expected = text_of_whole_model(tmp_path / "tiny", COUNT)
    output = simulate(tmp_path, "config.yaml")
    tails, tokens = shown_tokens(output)
    assert (final_text(output), tokens) == (expected, expected.split()[-COUNT:])
    assert result_of(tmp_path) == {"text": expected}
    assert tails[0] != tails[-1]
    assert len(set(tokens)) > 3
    assert crashed_actors([tmp_path / "run"]) == {"tail1", "front"}


@pytest.mark.long
@pytest.mark.broker
def test_the_pipeline_gives_the_whole_models_text_at_a_hub(tmp_path, broker_node, broker_vhost):
    save_tiny_model(tmp_path / "tiny")
    copy_pipeline(tmp_path / "app", MODEL, str(tmp_path / "tiny"))
    with world_on(broker_node, broker_vhost, tmp_path, ["pi1", "pi2"]) as world:
        world.start_all("hub", "pi1", "pi2")
        number = world.submit(tmp_path / "app" / "config.yaml")
        view = world.ended(number)
        assert (view.state, view.hosts.keys()) == ("finished", {"tail1", "tail2"}), view
        run = json.loads((world.result(number) / "run.json").read_text(encoding="utf-8"))
    assert run["result"] == {"text": text_of_whole_model(tmp_path / "tiny", COUNT)}


@pytest.mark.slow
@pytest.mark.parametrize("cut", [1, 3, 6])
@pytest.mark.parametrize("attention", ["sdpa", "eager"])
def test_the_stages_give_the_models_logits_for_several_tokens_on_a_filled_cache(tmp_path, attention, cut):
    import torch
    import transformers

    from examples.pipeline.stages import Head, Tail, apply

    save_tiny_model(tmp_path, attention)
    model = transformers.AutoModelForCausalLM.from_pretrained(tmp_path).requires_grad_(False)
    assert model.config._attn_implementation == attention
    head, tail = Head(str(tmp_path), cut), Tail(str(tmp_path), cut)
    head_cache, tail_cache = transformers.DynamicCache(), transformers.DynamicCache()
    chunks = [[5, 9, 2], [40], [7, 7, 100, 3], [11, 12]]
    hidden = [apply(tail.blocks, head.encode(chunk, head_cache), tail_cache) for chunk in chunks]
    expected = model(torch.tensor([[token for chunk in chunks for token in chunk]])).logits
    torch.testing.assert_close(tail.to_logits(torch.cat(hidden, dim=1)), expected, rtol=1e-3, atol=1e-3)


@pytest.mark.slow
def test_a_head_without_blocks_is_rejected():
    from examples.pipeline.stages import Head

    with pytest.raises(ValueError, match="the head needs at least one block"):
        Head(MODEL, 0)


@pytest.mark.slow
def test_the_reader_prints_each_position_once_and_in_order(capsys):
    from examples.pipeline.stages import Reader

    class Waiting(Reader):
        def run(self):
            pass

    with hosted(Waiting(PROMPT, 3)) as reader:
        for position in (2, 0, 0, 1, 0, 1, 2):
            token = {"position": position, "token": position + 10, "text": "abc"[position]}
            reader.call("show", {**token, "tail": at("tail1/tail")})
        assert reader.call("get-tokens") == [10, 11, 12]
    assert shown_tokens(capsys.readouterr().out)[1] == ["a", "b", "c"]


@pytest.mark.long
@pytest.mark.slow
@pytest.mark.parametrize("seeds", SEEDS)
def test_the_reader_gets_each_token_once_although_each_actor_crashes(tmp_path, seeds):
    save_tiny_model(tmp_path / "tiny")
    copy_pipeline(tmp_path, MODEL, str(tmp_path / "tiny"))
    expected = text_of_whole_model(tmp_path / "tiny", COUNT)
    runs = sweep_with_crashes(tmp_path, "config.yaml", {"mean_running_s": 4, "mean_crashed_s": 1}, seeds)
    for run in runs:
        output = (run / "run.log").read_text(encoding="utf-8")
        assert (final_text(output), shown_tokens(output)[1]) == (expected, expected.split()[-COUNT:]), run
    assert crashed_actors(runs) == {"tail1", "tail2", "front", "user"}


@pytest.mark.long
@pytest.mark.posix
@pytest.mark.parametrize("victim", [None, "front", "user"], ids=["replica", "head", "reader"])
def test_distilgpt2_gives_the_documented_text_as_processes(tmp_path, broker_url, victim):
    count = 40  # so that the kill comes before the end
    expected = text_of_whole_model(MODEL, count)
    copy_pipeline(tmp_path, f"count: {COUNT}", f"count: {count}")
    output = run_as_processes(
        tmp_path, "config.yaml", broker_url, ": ' the'", lambda line: victim or re.search(r"tail\d", line)[0]
    )
    tails, tokens = shown_tokens(output)
    assert final_text(output) == expected
    if victim is None:
        assert tails[0] != tails[-1]
    if victim == "front":
        assert output.count("role instance (head) is READY") == 2
    if victim != "user":  # a kill between printing a token and saving it repeats that token
        assert PROMPT + "".join(tokens) == expected
        assert "no progress" not in output
    page = (EXAMPLES_FOLDER / "pipeline" / "README.md").read_text(encoding="utf-8")
    assert expected.startswith(re.search(f"{PROMPT}.*", page)[0])
