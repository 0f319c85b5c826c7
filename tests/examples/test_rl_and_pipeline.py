"""The examples of `WorkerPool` and `LatestValue`, on the virtual clock and as processes."""

from __future__ import annotations

import ast
import os
import re
import shutil
import signal

import pytest

from examples.tools import rl_plot
from examples.tools.table import EXAMPLES_FOLDER
from tests.actors import DEADLINE_S, Actors
from tests.programs import Program, run_program

PROMPT, COUNT = "The history of the city began when", 12
MODEL = "distilbert/distilgpt2"
RL = str(EXAMPLES_FOLDER / "rl" / "config.yaml")


@pytest.mark.parametrize(("folder", "most"), [("rl", 100), ("pipeline", 110)])
def test_an_example_fits_on_a_page(folder, most):
    (module,) = (EXAMPLES_FOLDER / folder).glob("*.py")
    assert sum(bool(line.strip()) for line in module.read_text(encoding="utf-8").splitlines()) <= most
    page = module.with_name("README.md").read_text(encoding="utf-8")
    assert all(part in page for part in ("```mermaid", "## Results", f"examples/{folder}/config.yaml"))


def simulate(folder, config):
    code, output = run_program(
        folder, "roleml", "simulate", config, "--clock", "virtual", "--strict", "-o", "run"
    )
    assert code == 0, output
    assert "Traceback" not in output
    return output


def run_as_processes(folder, config, broker_url, cue, choose_victim):
    """Return the output of `roleml batch`. At the first line with the `cue`, one actor is killed."""
    options = ["--exit-when-done", "--restart", "on-failure", "--broker", broker_url, "-o", "run"]
    options += ["--src", str((folder / config).parent)]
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


def curves_at_goal(folder, output):
    assert int(re.search(r"a mean return of (\d+) after \d+ episodes", output)[1]) >= 475
    curves = rl_plot.read_curves(folder / "run" / "record.csv")
    assert curves["mean_return"][-1][1] >= 475
    return curves


def test_the_learner_reaches_its_goal_with_a_slow_worker_and_a_killed_one(tmp_path):
    curves = curves_at_goal(tmp_path, simulate(tmp_path, RL))
    assert max(lag for _, lag in curves["lag_slow"]) > rl_plot.MAX_LAG
    before = [time_s for time_s, _ in curves["lag_killed"] if time_s < 8.5]
    after = [lag for time_s, lag in curves["lag_killed"] if time_s >= 8.5]
    assert max(before) < 4.5
    assert after[0] <= 1  # the new process has begun with the latest policy
    assert rl_plot.main([str(tmp_path / "run")]) == 0
    assert (tmp_path / "run" / "rl.png").stat().st_size > 10_000


def test_the_plot_needs_a_run_of_the_example(tmp_path, capsys):
    with pytest.raises(SystemExit):
        rl_plot.main([str(tmp_path)])
    assert "has no run of examples/rl" in capsys.readouterr().err


@pytest.mark.long
@pytest.mark.posix
def test_the_learner_reaches_its_goal_as_processes(tmp_path, broker_url):
    output = run_as_processes(tmp_path, RL, broker_url, "mean_return", lambda _: "killed")
    curves = curves_at_goal(tmp_path, output)
    assert {name for name in curves if name.startswith("lag_")} == {
        f"lag_{worker}" for worker in ("fast1", "fast2", "slow", "killed")
    }


def save_tiny_model(folder):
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


def text_of_whole_model(name, count):
    import torch
    import transformers

    model = transformers.AutoModelForCausalLM.from_pretrained(name)
    tokenizer = transformers.AutoTokenizer.from_pretrained(name)
    tokens = tokenizer.encode(PROMPT)
    with torch.no_grad():
        for _ in range(count):  # without any cache
            tokens.append(int(model(torch.tensor([tokens])).logits[0, -1].argmax()))
    return tokenizer.decode(tokens)


def copy_pipeline(folder, old, new):
    shutil.copytree(EXAMPLES_FOLDER / "pipeline", folder, dirs_exist_ok=True)
    config = folder / "config.yaml"
    config.write_text(config.read_text(encoding="utf-8").replace(old, new), encoding="utf-8")


def text_after_failover(output, count):
    tails = re.findall(r"\b(tail\d): ['\"]", output)
    assert len(tails) == count
    assert tails[0] != tails[-1]
    return ast.literal_eval(re.search(r"['\"]The history.*", output)[0])


@pytest.mark.slow
def test_the_pipeline_gives_the_whole_models_text_although_a_replica_is_killed(tmp_path):
    save_tiny_model(tmp_path / "tiny")
    copy_pipeline(tmp_path, MODEL, str(tmp_path / "tiny"))
    text = text_after_failover(simulate(tmp_path, "config.yaml"), COUNT)
    assert text == text_of_whole_model(tmp_path / "tiny", COUNT)
    assert len(set(text.split()[-COUNT:])) > 3


@pytest.mark.long
@pytest.mark.posix
def test_distilgpt2_gives_the_documented_text_as_processes(tmp_path, broker_url):
    count = 40  # so that the kill comes before the end
    expected = text_of_whole_model(MODEL, count)
    copy_pipeline(tmp_path, f"count: {COUNT}", f"count: {count}")
    output = run_as_processes(
        tmp_path, "config.yaml", broker_url, ": ' the'", lambda line: re.search(r"tail\d", line)[0]
    )
    assert text_after_failover(output, count) == expected
    page = (EXAMPLES_FOLDER / "pipeline" / "README.md").read_text(encoding="utf-8")
    assert expected.startswith(re.search(f"{PROMPT}.*", page)[0])
