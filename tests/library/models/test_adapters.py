"""Saved adapters without RoleML, models with float16, and the tokens of chats."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import numpy as np
import peft
import pytest
import torch
import transformers
from safetensors.torch import save_file
from tokenizers import Tokenizer, models, pre_tokenizers, processors

from roleml import federated
from roleml.library.frameworks.hugging_face.model import PretrainedModel
from roleml.library.frameworks.hugging_face.tokens import Tokens
from roleml.library.models.files import load_params

TEXTS, LABELS = ["a b a", "c c b", "a a", "c"], [0, 1, 0, 1]
TINY = {"hidden_size": 8, "intermediate_size": 8, "num_hidden_layers": 1, "num_attention_heads": 2}
BART = {
    f"{side}_{name}": size
    for side in ("encoder", "decoder")
    for name, size in (("layers", 1), ("attention_heads", 2), ("ffn_dim", 8))
}
Classifier = transformers.AutoModelForSequenceClassification
#: models whose files have a head for other classes, or none
BASES = {
    "bart": lambda **sizes: Classifier.from_config(transformers.BartConfig(d_model=8, **BART, **sizes)),
    "bare bart": lambda **sizes: transformers.BartModel(transformers.BartConfig(d_model=8, **BART, **sizes)),
    "bert": lambda **sizes: transformers.BertForMaskedLM(transformers.BertConfig(**TINY, **sizes)),
    "distilbert": lambda **sizes: transformers.DistilBertModel(
        transformers.DistilBertConfig(dim=8, hidden_dim=8, n_layers=1, n_heads=2, **sizes)
    ),
    "roberta": lambda **sizes: Classifier.from_config(transformers.RobertaConfig(**TINY, **sizes)),
    "llama": lambda **sizes: transformers.LlamaForCausalLM(transformers.LlamaConfig(**TINY, **sizes)),
}


@pytest.fixture(autouse=True)
def _in_empty_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    monkeypatch.chdir(tmp_path)
    with torch.random.fork_rng(devices=[]):
        torch.default_generator.manual_seed(1)
        yield


def tokenizer(form: str = "<s> $A </s>", chat: str | None = None) -> Any:
    known = ["<s>", "<pad>", "</s>", "<unk>", "a", "b", "c", "\n", "<turn>", "<end>", "user", "assistant"]
    words = Tokenizer(models.WordLevel({word: at for at, word in enumerate(known)}, "<unk>"))
    words.pre_tokenizer = pre_tokenizers.Split(" ", "removed")
    words.add_tokens(["\n", "<turn>", "<end>"])
    words.post_processor = processors.TemplateProcessing(form, special_tokens=[("<s>", 0), ("</s>", 2)])
    special = {"bos_token": "<s>", "eos_token": "</s>", "pad_token": "<pad>", "chat_template": chat}
    inputs = ["input_ids", "attention_mask"]
    return transformers.PreTrainedTokenizerFast(tokenizer_object=words, model_input_names=inputs, **special)


def saved(kind: str) -> str:
    """Save a model with its tokenizer, and return the folder."""
    BASES[kind](vocab_size=12, num_labels=3, pad_token_id=1, initializer_range=0.3).save_pretrained("base")
    tokenizer().save_pretrained("base")
    return str(Path("base").resolve())


def classifier(folder: str, **options: Any) -> Any:
    return Classifier.from_pretrained(folder, num_labels=2, ignore_mismatched_sizes=True, **options)


def probabilities(base: Any, inputs: Any) -> Any:
    with torch.no_grad():
        return (
            peft.PeftModel.from_pretrained(base, "adapters")
            .eval()(**inputs)
            .logits.float()
            .softmax(1)
            .numpy()
        )


@pytest.mark.first_rows(4)
@pytest.mark.parametrize(
    ("kind", "given", "options"),
    [
        *((kind, False, {}) for kind in BASES if kind != "distilbert"),
        *((kind, True, {"layers": "all-linear"}) for kind in ("bart", "bert", "distilbert")),
        *((kind, False, {"dtype": "float16"}) for kind in ("bart", "bert", "roberta", "llama")),
    ],
)
def test_a_new_head_is_trained_and_saved(kind: str, given: bool, options: dict[str, Any]) -> None:
    folder = saved(kind)
    source = {"module": classifier(folder)} if given else {"name": folder}
    model = PretrainedModel(**source, task="classification", outputs=2, lr=0.02, **options)
    for _ in range(40):
        model.train([(TEXTS, LABELS)])
    assert model.test([(TEXTS, LABELS)])["loss"] < 0.3
    model.unwrapped().save_pretrained("adapters")
    base = classifier(folder, dtype=options.get("dtype", "float32"))
    found = probabilities(base, tokenizer()(TEXTS, padding=True, return_tensors="pt"))
    np.testing.assert_allclose(found, model.scores(TEXTS), atol=2e-3 if "dtype" in options else 1e-6)


@pytest.mark.first_rows(1)
@pytest.mark.parametrize("kind", ["ResNet", "MobileNetV2", "Levit"])
def test_adapters_for_images_have_the_statistics_of_batch_normalisation(kind: str) -> None:
    sizes = {
        "ResNet": {"embedding_size": 4, "hidden_sizes": [8], "depths": [1]},
        "MobileNetV2": {"depth_multiplier": 0.1, "tf_padding": False, "initializer_range": 0.3},
        "Levit": {
            "image_size": 32,
            "hidden_sizes": [16] * 3,
            "depths": [1] * 3,
            "num_attention_heads": [1] * 3,
        },
    }
    load = transformers.AutoModelForImageClassification
    config = getattr(transformers, f"{kind}Config")(num_labels=5, **sizes[kind])
    getattr(transformers, f"{kind}ForImageClassification")(config).save_pretrained("base")
    transformers.ViTImageProcessor(size={"height": 32, "width": 32}, do_normalize=False).save_pretrained(
        "base"
    )
    folder, images = str(Path("base").resolve()), torch.rand(4, 3, 32, 32)
    model = PretrainedModel(name=folder, task="classification", outputs=2, images=True)
    for _ in range(3):
        model.train([(images, LABELS)])
    names = list(model.get_params())
    for _ in range(2):
        model.unwrapped().save_pretrained("adapters")
    assert list(model.get_params()) == names
    base = load.from_pretrained(folder, num_labels=2, ignore_mismatched_sizes=True)
    np.testing.assert_allclose(probabilities(base, {"pixel_values": images}), model.scores(images), atol=1e-6)


@pytest.mark.parametrize("layers", [None, "all-linear"])
def test_a_model_and_a_checkpoint_with_an_untrained_head_still_load(layers: str | None) -> None:
    """Earlier versions have put adapters on the random head that the seed 0 gives."""
    folder = saved("bart")
    torch.default_generator.manual_seed(0)
    adapters = peft.LoraConfig(
        task_type="SEQ_CLS", lora_alpha=16, target_modules=layers, init_lora_weights=False
    )
    earlier = peft.get_peft_model(classifier(folder), adapters).eval()
    trained = {name: each for name, each in earlier.named_parameters() if each.requires_grad}
    params = {name: each.detach() for name, each in trained.items()}
    wanted = earlier(**tokenizer()(TEXTS, padding=True, return_tensors="pt")).logits.softmax(1).detach()
    first, second = (
        PretrainedModel(name=folder, task="classification", outputs=2, layers=layers) for _ in "12"
    )
    save_file(params, "model.safetensors")
    load_params(first, "model.safetensors", complete=True)
    optimizer = torch.optim.AdamW(trained.values()).state_dict()
    second.load_state_dict({"module": params, "dropped": [], "optimizer": optimizer, "parts": {}})
    for model in (first, second):
        np.testing.assert_allclose(model.scores(TEXTS), wanted, atol=1e-5)
    second.train([(TEXTS, LABELS)])
    first.load_state_dict(second.state_dict())
    assert first.optimizer.state
    np.testing.assert_array_equal(first.scores(TEXTS), second.scores(TEXTS))


def test_a_run_with_float16_learns_like_one_with_float32_and_loads() -> None:
    folder, data = saved("llama"), (TEXTS * 20, LABELS * 20)
    options = {"clients": 2, "rounds": 4, "lr": 0.01, "batch_size": 4, "quiet": True}
    run, exact = (
        federated.train(folder, data, model_args={"dtype": each}, **options)
        for each in ("float16", "float32")
    )
    assert run.result["test_loss"] == pytest.approx(exact.result["test_loss"], abs=0.02)
    assert run.result["test_loss"] < 0.55
    np.testing.assert_array_equal(federated.load(run).predict_proba(TEXTS), run.predict_proba(TEXTS))


def template(first: str, message: str) -> str:
    return first + "{% for each in messages %}" + message + "{% endfor %}"


TURNS = "<turn>{{ each.role }}\n{{ each.content }}<end>\n"
NO_SYSTEM = "{% if messages[0].role == 'system' %}{{ raise_exception('no system') }}{% endif %}"


@pytest.mark.parametrize("form", ["$A", "<s> $A", "<s> $A </s>"])
@pytest.mark.parametrize(
    "chat",
    [
        template("", TURNS),
        template(NO_SYSTEM + "{{ bos_token }}", TURNS),
        template("{{ bos_token }}", "{{ each.content }} {{ eos_token }}"),
        template("", "{{ each.role }} {{ each.content }}{{ eos_token }}\n"),
    ],
)
def test_a_chat_gets_the_tokens_of_its_template_and_other_texts_each_special_token_once(
    form: str, chat: str
) -> None:
    words = tokenizer(form, chat)
    tokens = Tokens(words, ends=True)
    messages = [{"role": "user", "content": "a b"}, {"role": "assistant", "content": "c"}]
    text, wanted = words.apply_chat_template(messages, tokenize=False), words.apply_chat_template(messages)
    assert tokens.of([text, text.strip()], 99).input_ids.tolist() == [wanted.input_ids] * 2
    assert tokens.of([text], 3).input_ids.tolist() == [wanted.input_ids[:3]]
    plain = [4, 5, 2] if form == "$A" else [0, 4, 5, 2]
    assert tokens.of(["a b", "a b </s>"], 99).input_ids.tolist() == [plain] * 2
    assert tokens.of(["<s> a b"], 99).input_ids.tolist() == [[0, 4, 5, 2]]


def test_chats_in_a_file_keep_their_line_breaks(monkeypatch: pytest.MonkeyPatch) -> None:
    folder, words, seen = saved("llama"), tokenizer("<s> $A", template("", TURNS)), set()
    words.save_pretrained(folder)
    messages, forward = [{"role": "user", "content": "a\n\nb"}], transformers.LlamaForCausalLM.forward

    def watched(self: Any, input_ids: Any, **options: Any) -> Any:
        seen.update(map(tuple, input_ids.tolist()))
        return forward(self, input_ids, **options)

    monkeypatch.setattr(transformers.LlamaForCausalLM, "forward", watched)
    line = json.dumps({"text": words.apply_chat_template(messages, tokenize=False)})
    Path("chats.jsonl").write_text(f"{line}\n" * 20)
    federated.train(folder, "chats.jsonl", clients=1, rounds=1, quiet=True)
    assert seen == {tuple(words.apply_chat_template(messages).input_ids)}
