"""A tiny language model that knows the words w0 to w29, and instructions in these words."""

from __future__ import annotations

from pathlib import Path

import numpy as np
import tokenizers
import torch
import transformers

WORDS = ["[PAD]", "[UNK]", "[EOS]", "[TURN]", "system", "user", "assistant", *(f"w{at}" for at in range(30))]
TEMPLATE = (
    "{% for each in messages %}{{ each.role }} {{ each.content }} [TURN] {% endfor %}"
    "{% if add_generation_prompt %}assistant {% endif %}"
)


def write_language_model(folder: Path, template: str | None = TEMPLATE) -> str:
    words = tokenizers.Tokenizer(
        tokenizers.models.WordLevel({word: at for at, word in enumerate(WORDS)}, "[UNK]")
    )
    words.pre_tokenizer = tokenizers.pre_tokenizers.WhitespaceSplit()
    words.add_special_tokens(["[TURN]"])
    transformers.PreTrainedTokenizerFast(
        tokenizer_object=words, pad_token="[PAD]", eos_token="[EOS]", chat_template=template
    ).save_pretrained(folder)
    sizes = {"hidden_size": 16, "intermediate_size": 16, "num_hidden_layers": 1, "num_attention_heads": 2}
    config = transformers.LlamaConfig(vocab_size=len(WORDS), eos_token_id=2, initializer_range=0.3, **sizes)
    with torch.random.fork_rng(devices=[]):
        torch.default_generator.manual_seed(0)
        transformers.LlamaForCausalLM(config).save_pretrained(folder)
    return str(folder)


def instructions(seed: int) -> list[dict[str, str]]:
    """Return 32 rows in Alpaca's format. Only their answers depend on the seed."""
    answers = np.random.default_rng(seed).integers(30, size=(32, 4))
    return [
        {
            "instruction": f"w{at // 6} w{at % 6}",
            "input": "" if at % 2 else "w9",
            "output": " ".join(f"w{word}" for word in answer[at % 2 :]),
        }
        for at, answer in enumerate(answers)
    ]
