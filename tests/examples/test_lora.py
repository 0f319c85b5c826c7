"""Fine-tuning and its examples, with tiny models in folders instead of those of Hugging Face."""

from __future__ import annotations

import importlib
import json
import re
from pathlib import Path
from typing import Any

import pytest
import torch
from safetensors.torch import load_file
from tokenizers import Tokenizer, models, pre_tokenizers

from examples.tools.table import EXAMPLES_FOLDER
from roleml import federated
from roleml.cli.main import main
from roleml.core.builders.errors import ConfigError

TEXTS = ["gzip lzma os", "email http", "pdb bdb doctest pydoc"]


@pytest.fixture(autouse=True)
def tiny(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Save models that know a few module names, and replace the texts by these names."""
    import transformers  # this takes seconds, and each pytest process imports this file

    monkeypatch.syspath_prepend(str(EXAMPLES_FOLDER / "lora"))
    monkeypatch.chdir(tmp_path)
    docstrings = importlib.import_module("docstrings")
    monkeypatch.setattr(docstrings, "read", lambda modules: [modules] * 200)
    vocabulary = ["[END]", "[UNK]", *" ".join(docstrings.SUBJECTS.values()).split()]
    words = Tokenizer(models.WordLevel({word: i for i, word in enumerate(vocabulary)}, "[UNK]"))
    words.pre_tokenizer = pre_tokenizers.WhitespaceSplit()
    tokenizer = transformers.PreTrainedTokenizerFast(tokenizer_object=words, eos_token="[END]")
    sizes = {"hidden_size": 16, "intermediate_size": 16, "num_hidden_layers": 1, "num_attention_heads": 2}
    sizes |= {"vocab_size": len(vocabulary), "initializer_range": 0.3}
    with torch.random.fork_rng():
        torch.manual_seed(0)
        transformers.BertModel(transformers.BertConfig(**sizes)).save_pretrained("encoder")
        transformers.LlamaForCausalLM(transformers.LlamaConfig(**sizes)).save_pretrained("decoder")
    for folder in ("encoder", "decoder"):
        tokenizer.save_pretrained(folder)


def simulate(name: str, model: str, capsys: Any) -> str:
    settings = ["--set", f"model={model}", "--set", "rounds=2", "--set", "lr=0.02"]
    assert main(["simulate", str(EXAMPLES_FOLDER / "lora" / name), *settings, "-o", "run"]) == 0
    return capsys.readouterr().out


def test_only_adapters_and_the_last_layer_are_sent_and_saved(capsys: Any) -> None:
    said = simulate("config.yaml", "encoder", capsys)
    assert float(re.findall(r"result +test accuracy ([\d.]+)", said)[0]) > 0.8
    saved = load_file("run/model.safetensors")
    assert {"lora_" in name for name in saved} == {True, False}
    assert all("lora_" in name or ".classifier." in name for name in saved)


def test_the_language_example_shows_a_lower_loss_after_than_before(capsys: Any) -> None:
    said = simulate("config-language.yaml", "decoder", capsys)
    before, after = map(float, re.findall(r"(?:before +|result +test )loss ([\d.]+)", said))
    assert after < before - 0.5
    assert all("lora_" in name for name in load_file("run/model.safetensors"))


def test_the_losses_are_those_of_transformers_before_and_with_the_saved_adapters() -> None:
    from peft import PeftModel
    from transformers import AutoModelForCausalLM, AutoTokenizer

    for number, text in enumerate(TEXTS):
        Path("notes").mkdir(exist_ok=True)
        Path(f"notes/{number}.txt").write_text(f"{text}\n" * 10)
    run = federated.train("decoder", "notes", rounds=2, lr=0.02)
    run.model.save_pretrained("adapters")
    tokenizer = AutoTokenizer.from_pretrained("decoder", pad_token="[END]")
    tokens = tokenizer(
        [f"{text}[END]" for text in run.data.arrays("test")[0]], padding=True, return_tensors="pt"
    )
    labels = tokens.input_ids.masked_fill(tokens.attention_mask == 0, -100)
    model = AutoModelForCausalLM.from_pretrained("decoder")
    assert model(**tokens, labels=labels).loss.item() == pytest.approx(run.before["loss"], rel=1e-5)
    model = PeftModel.from_pretrained(model, "adapters")
    assert model(**tokens, labels=labels).loss.item() == pytest.approx(run.result["test_loss"], rel=1e-5)


def test_a_model_with_adapters_of_its_own_predicts_the_names_of_classes() -> None:
    from peft import LoraConfig, get_peft_model
    from transformers import AutoModelForSequenceClassification

    base = AutoModelForSequenceClassification.from_pretrained("encoder", num_labels=3)
    model = get_peft_model(base, LoraConfig(task_type="SEQ_CLS", r=2))
    data = TEXTS * 30, ["files", "internet", "debugging"] * 30
    run = federated.train(model, data, clients=2, rounds=4, lr=0.05, batch_size=8)
    assert run.predict(TEXTS) == ["files", "internet", "debugging"]
    assert run.model.peft_config["default"].r == 2


def test_clients_share_the_frozen_weights_and_an_idle_one_leaves_them() -> None:
    from roleml.library.frameworks.hugging_face.model import PretrainedModel

    first, second = PretrainedModel(name="decoder"), PretrainedModel(name="decoder")
    for one, other in zip(first.module.parameters(), second.module.parameters(), strict=True):
        assert (one is other) != one.requires_grad
    before = second.test([(TEXTS, [0, 0, 0])])
    first.free()
    assert second.test([(TEXTS, [0, 0, 0])]) == before


def test_an_encoder_is_refused_as_a_language_model() -> None:
    with pytest.raises(ConfigError, match="encoder cannot continue texts"):
        federated.train("encoder", TEXTS * 10, clients=2)


def test_a_saved_classifier_of_texts_predicts_from_a_table(capsys: Any) -> None:
    names = ["files", "internet", "debugging"]
    rows = [f"{text},{name}\n" for text, name in zip(TEXTS, names, strict=True)]
    Path("t.csv").write_text("message,topic\n" + "".join(rows * 30))
    run = federated.train("encoder", "t.csv", text="message", target="topic", clients=2, rounds=1, lr=0.05)
    assert federated.load(run).predict_proba(TEXTS) == pytest.approx(run.predict_proba(TEXTS))
    assert run.predict_proba([{"message": TEXTS[0]}]) == pytest.approx(run.predict_proba(TEXTS[:1]))
    capsys.readouterr()
    assert main(["predict", "last", "t.csv"]) == 0
    assert capsys.readouterr().out.splitlines()[1] == f"t.csv,1,{run.predict(TEXTS)[0]}"


def test_the_folder_of_a_run_cannot_bring_code_with_a_pretrained_model(monkeypatch: Any) -> None:
    monkeypatch.setattr("builtins.input", lambda *_: pytest.fail("transformers has offered to run code"))
    code = {"AutoConfig": "own.Config", "AutoModelForSequenceClassification": "own.Model"}
    Path("encoder/config.json").write_text(json.dumps({"model_type": "own", "auto_map": code}))
    arguments = {"name": "encoder", "task": "classification", "outputs": 2}
    schema = {"task": "classification", "classes": ["a", "b"]}
    description = {"format": 1, "options": {}, "schema": schema, "of_files": False}
    saved = {"class": "pretrained", "arguments": arguments}
    Path("predictor.json").write_text(json.dumps({**description, "model": saved}))
    with pytest.raises(ValueError, match="contains custom code"):
        federated.load(".")


@pytest.mark.parametrize("kind", ["ViT", "ResNet"])
def test_a_model_for_images_gets_them_as_from_its_own_processor(kind: str) -> None:
    import transformers
    from PIL import Image

    from tests.manual import write_photos

    sizes = {"hidden_size": 8, "intermediate_size": 8, "num_hidden_layers": 1, "num_attention_heads": 2}
    configs = {
        "ViT": transformers.ViTConfig(image_size=16, patch_size=8, num_labels=5, **sizes),
        "ResNet": transformers.ResNetConfig(embedding_size=4, hidden_sizes=[8], depths=[1], num_labels=5),
    }
    with torch.random.fork_rng():
        torch.manual_seed(0)
        transformers.AutoModelForImageClassification.from_config(configs[kind]).save_pretrained("vision")
    scales = {"image_mean": [0.2, 0.5, 0.7], "image_std": [0.3, 0.2, 0.1]}
    processor = transformers.ViTImageProcessor(size={"height": 16, "width": 16}, **scales)
    processor.save_pretrained("vision")
    write_photos(Path("photos"))
    run = federated.train("vision", "photos", clients=2, rounds=3, lr=0.02, batch_size=8)
    assert (run.data.schema.shape, run.result["test_accuracy"]) == ((3, 224, 224), 1)
    assert any("lora_" in name for name in load_file(run.folder / "model.safetensors"))
    image = Image.new("RGB", (50, 50), (120, 100, 140))
    expected = run.model(**processor(image, return_tensors="pt")).logits.softmax(1).detach().numpy()
    assert federated.load(run).predict_proba(image) == pytest.approx(expected, abs=1e-4)
