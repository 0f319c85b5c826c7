"""A tiny model of the same class as SmolLM2, for the tests of `examples/grpo` and of its benchmark."""

from __future__ import annotations

from pathlib import Path

CHARACTERS = "0123456789min(,)="


def save_tiny_llama(folder: Path) -> str:
    """Save random bf16 weights with tied embeddings, and a tokenizer of characters. Return the folder."""
    import torch
    import transformers
    from tokenizers import Tokenizer, models

    characters = Tokenizer(models.BPE({each: number for number, each in enumerate(CHARACTERS)}, merges=[]))
    transformers.PreTrainedTokenizerFast(tokenizer_object=characters).save_pretrained(folder)
    config = transformers.LlamaConfig(
        vocab_size=len(CHARACTERS),
        hidden_size=64,
        intermediate_size=512,
        num_hidden_layers=2,
        num_attention_heads=4,
        tie_word_embeddings=True,
    )
    with torch.random.fork_rng():
        torch.manual_seed(0)
        transformers.LlamaForCausalLM(config).bfloat16().save_pretrained(folder)
    return str(folder)
