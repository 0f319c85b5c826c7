"""The metrics and the inputs of pretrained models, with tiny ones in folders."""

from __future__ import annotations

import json
import math
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import numpy as np
import pytest
import torch
import transformers
from tokenizers import Tokenizer, models, pre_tokenizers
from transformers.integrations import hub_kernels

from roleml.library.frameworks.hugging_face.model import PretrainedModel

TEXTS = ["a b c", "b", "c a"]
SIZES = {"hidden_size": 4, "intermediate_size": 4, "num_hidden_layers": 1, "num_attention_heads": 2}


@pytest.fixture(autouse=True)
def _own_chance() -> Iterator[None]:
    with torch.random.fork_rng(devices=[]):
        torch.default_generator.manual_seed(0)
        yield


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A folder with a model for texts and one for images."""
    folder = tmp_path_factory.mktemp("pretrained")
    words = Tokenizer(models.WordLevel({"[END]": 0, "a": 1, "b": 2, "c": 3}, "[END]"))
    words.pre_tokenizer = pre_tokenizers.WhitespaceSplit()
    transformers.PreTrainedTokenizerFast(tokenizer_object=words, eos_token="[END]").save_pretrained(
        folder / "texts"
    )
    transformers.ViTImageProcessor(size={"height": 4, "width": 4}).save_pretrained(folder / "images")
    of_texts = transformers.LlamaConfig(vocab_size=4, initializer_range=0.5, **SIZES)
    of_images = transformers.ViTConfig(image_size=4, patch_size=2, initializer_range=0.5, **SIZES)
    with torch.random.fork_rng(devices=[]):
        torch.default_generator.manual_seed(0)
        transformers.LlamaForCausalLM(of_texts).save_pretrained(folder / "texts")
        transformers.ViTForImageClassification(of_images).save_pretrained(folder / "images")
    return folder


@pytest.mark.parametrize("task", ["classification", "multilabel", "regression"])
def test_each_sample_counts_the_same_in_metrics_that_follow_from_the_scores(folder: Path, task: str) -> None:
    model = PretrainedModel(name=str(folder / "texts"), task=task, outputs=2)
    scores = model.scores(TEXTS)
    y: Any = np.array([[0, 1], [1, 1], [0, 0]])
    if task == "classification":
        y = np.array([*scores[:2].argmax(axis=1), scores[2].argmin()])
        wanted = {"accuracy": 2 / 3, "loss": -np.log(scores[range(3), y]).mean()}
    elif task == "multilabel":
        wanted = {"loss": -np.log(np.where(y, scores, 1 - scores)).mean()}
    else:
        wanted = {"loss": np.square(scores - y).mean()}
    data = [(TEXTS[:2], y[:2]), (TEXTS[2:], y[2:])]
    assert model.test(data) == pytest.approx(wanted, rel=1e-4)
    assert model.train(data, lr=0.0) == pytest.approx({"loss": wanted["loss"]}, rel=1e-4)
    assert model.train([]) == model.test([]) == {}


@pytest.mark.parametrize(("precision", "dtype"), [("bf16", torch.bfloat16), ("fp16", torch.float16)])
def test_step_options_follow_the_recipe_also_after_a_resume(folder: Path, precision: str, dtype: Any) -> None:
    options: dict[str, Any] = {
        "name": str(folder / "texts"),
        "task": "classification",
        "outputs": 3,
        "seed": 0,
    }
    plain = PretrainedModel(**options)
    options |= {"precision": precision, "accumulate": 2, "max_grad_norm": 0.1}
    model = PretrainedModel(**options)
    assert (plain.loop_options, set(model.loop_options)) == ([], {"precision", "accumulate", "max_grad_norm"})
    tokenizer = transformers.AutoTokenizer.from_pretrained(folder / "texts")
    scaler = torch.GradScaler("cpu", enabled=precision == "fp16")
    for _ in range(4):
        for label, text in enumerate(TEXTS):
            with torch.autocast("cpu", dtype):
                logits = plain.module(**tokenizer([text], return_tensors="pt")).logits
                loss = torch.nn.functional.cross_entropy(logits, torch.tensor([label]))
            scaler.scale(loss / 2).backward()
            if label:  # a group of two batches, and the last one
                scaler.unscale_(plain.optimizer)
                torch.nn.utils.clip_grad_norm_(plain.module.parameters(), 0.1)
                scaler.step(plain.optimizer)
                scaler.update()
                plain.optimizer.zero_grad()
        model.train([([text], [label]) for label, text in enumerate(TEXTS)])
        state = model.state_dict()
        model = PretrainedModel(**options)
        model.load_state_dict(state)
    assert plain.optimizer.state
    torch.testing.assert_close(model.get_params(), plain.get_params(), atol=0, rtol=0)


def test_a_language_model_has_a_perplexity_and_each_step_has_its_own_gradients(folder: Path) -> None:
    verbosity = transformers.logging.get_verbosity()
    model, data = PretrainedModel(name=str(folder / "texts"), rank=3), [(TEXTS, [0, 0, 0])]
    assert transformers.logging.get_verbosity() == verbosity
    assert model.module.peft_config["default"].lora_alpha == 6
    tested = model.test(data)
    assert (tested["perplexity"], model.module.training) == (pytest.approx(math.exp(tested["loss"])), False)
    gradients = []
    for _ in range(2):
        model.train(data, lr=0.0)
        gradients.append([each.grad.clone() for each in model.module.parameters() if each.requires_grad])
    torch.testing.assert_close(*gradients)
    assert model.module.training
    assert model.test([([""], [0])]) == {}  # nothing follows the end


def test_texts_are_cut_to_their_first_tokens(folder: Path) -> None:
    model = PretrainedModel(name=str(folder / "texts"), task="regression", max_tokens=2)
    long, cut, short = model.scores(["a b c", "a b", "a"]).ravel().tolist()
    assert long == pytest.approx(cut, abs=1e-5) != short


def test_a_model_for_texts_needs_a_name_and_layers_that_exist(folder: Path) -> None:
    with pytest.raises(ValueError, match="the model has no tokenizer"):
        PretrainedModel(module=torch.nn.Linear(1, 1))
    with pytest.raises(ValueError, match="cannot add adapters"):
        PretrainedModel(name=str(folder / "texts"), layers=["missing"])


def test_images_may_be_grey_and_of_any_size_but_not_of_any_scale(folder: Path) -> None:
    model = PretrainedModel(name=str(folder / "images"), task="classification", outputs=3, images=True)
    for value in (-0.5, 2.0):
        wanted = model.unwrapped()(pixel_values=torch.full((1, 3, 4, 4), 2 * value - 1)).logits.softmax(1)
        assert model.scores(np.full((1, 1, 1, 1), value))[0] == pytest.approx(wanted[0].tolist(), abs=1e-5)
    for value in (-0.6, 2.1):
        with pytest.raises(ValueError, match="needs images from 0 to 1"):
            model.scores(np.full((1, 3, 4, 4), value))
    with pytest.raises(ValueError, match=r"have the shape \(4, 4, 3\), and the model needs \(3, height"):
        model.scores(np.zeros((1, 4, 4, 3)))
    assert all("lora_" in name or "classifier" in name for name in model.get_params())


@pytest.mark.parametrize("kind", ["texts", "images"])
@pytest.mark.parametrize(
    ("attention", "expected"), [(None, "sdpa"), ("eager", "eager"), ("kernels-community/flash-attn2", "sdpa")]
)
def test_no_kernel_is_downloaded_unless_the_environment_allows_it(
    folder: Path,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    kind: str,
    attention: str | None,
    expected: str,
) -> None:
    def load(name: str) -> Any:
        file = shutil.copytree(folder / kind, tmp_path / name) / "config.json"
        file.write_text(json.dumps(json.loads(file.read_text()) | {"attn_implementation": attention}))
        return PretrainedModel(
            name=str(file.parent), task="classification", outputs=2, images=kind == "images"
        )

    download = Mock(side_effect=FileNotFoundError("this test downloads nothing"))
    use_kernels = Mock()
    monkeypatch.setattr(hub_kernels, "get_kernel", download)
    monkeypatch.setattr(transformers.PreTrainedModel, "set_use_kernels", use_kernels)
    monkeypatch.delenv("USE_HUB_KERNELS", raising=False)
    assert load("default").module.config._attn_implementation == expected
    assert not download.called
    assert not any(call.args[0] for call in use_kernels.call_args_list)
    if attention and "/" in attention:
        monkeypatch.setenv("USE_HUB_KERNELS", "1")
        with pytest.raises((ValueError, ImportError), match=r"downloads nothing|kernels"):
            load("allowed")
