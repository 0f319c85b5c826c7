"""The examples of `WorkerPool` and `LatestValue`, on the virtual clock and as processes."""

from __future__ import annotations

import ast
import re
import shutil

import pytest

from examples.tools import rl_plot
from examples.tools.table import EXAMPLES_FOLDER
from tests.programs import run_program

PROMPT, COUNT = "The history of the city began when", 12
MODEL = "distilbert/distilgpt2"


@pytest.mark.parametrize(("folder", "most"), [("rl", 100), ("pipeline", 110)])
def test_an_example_fits_on_a_page(folder, most):
    (module,) = (EXAMPLES_FOLDER / folder).glob("*.py")
    assert sum(bool(line.strip()) for line in module.read_text(encoding="utf-8").splitlines()) <= most
    page = module.with_name("README.md").read_text(encoding="utf-8")
    assert all(part in page for part in ("```mermaid", "## Results", f"examples/{folder}/config.yaml"))


def learn(folder, *options):
    """Run the RL example, check its return, and return its curves."""
    config = str(EXAMPLES_FOLDER / "rl" / "config.yaml")
    code, output = run_program(folder, "roleml", "simulate", config, "--strict", "-o", "run", *options)
    assert code == 0, output
    assert "Traceback" not in output
    assert int(re.search(r"a mean return of (\d+) after \d+ episodes", output)[1]) >= 475
    curves = rl_plot.read_curves(folder / "run" / "record.csv")
    assert curves["mean_return"][-1][1] >= 475
    return curves


def test_the_learner_reaches_its_goal_with_a_slow_worker_and_a_killed_one(tmp_path):
    curves = learn(tmp_path, "--clock", "virtual")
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
def test_the_learner_reaches_its_goal_as_processes(tmp_path, broker_url):
    curves = learn(tmp_path, "--processes", "--broker", broker_url)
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


def text_of_whole_model(name):
    import torch
    import transformers

    model = transformers.AutoModelForCausalLM.from_pretrained(name)
    tokenizer = transformers.AutoTokenizer.from_pretrained(name)
    tokens = tokenizer.encode(PROMPT)
    with torch.no_grad():
        for _ in range(COUNT):  # without any cache
            tokens.append(int(model(torch.tensor([tokens])).logits[0, -1].argmax()))
    return tokenizer.decode(tokens)


def check_pipeline(folder, model, *options):
    expected = text_of_whole_model(model)
    shutil.copytree(EXAMPLES_FOLDER / "pipeline", folder, dirs_exist_ok=True)
    config = folder / "config.yaml"
    config.write_text(config.read_text(encoding="utf-8").replace(MODEL, model), encoding="utf-8")
    code, output = run_program(folder, "roleml", "simulate", "config.yaml", "--strict", *options)
    assert code == 0, output
    tails = re.findall(r"\b(tail\d): ['\"]", output)
    assert len(tails) == COUNT
    assert (tails[0], tails[-1]) == ("tail1", "tail2")
    assert ast.literal_eval(re.search(r"['\"]The history.*", output)[0]) == expected
    return expected


@pytest.mark.slow
def test_the_pipeline_gives_the_whole_models_text_although_a_replica_is_killed(tmp_path):
    save_tiny_model(tmp_path / "tiny")
    text = check_pipeline(tmp_path, str(tmp_path / "tiny"), "--clock", "virtual")
    assert len(set(text.split()[-COUNT:])) > 3


@pytest.mark.long
def test_distilgpt2_gives_the_documented_text_as_processes(tmp_path, broker_url):
    text = check_pipeline(tmp_path, MODEL, "--processes", "--broker", broker_url)
    assert text in (EXAMPLES_FOLDER / "pipeline" / "README.md").read_text(encoding="utf-8")
