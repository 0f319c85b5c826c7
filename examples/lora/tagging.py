"""Fine-tune a pretrained model to tag each word, as in named entity recognition."""

from __future__ import annotations

import torch
from transformers import AutoModelForTokenClassification, AutoTokenizer, DataCollatorForTokenClassification

from roleml import federated

TAGS = ["O", "B-PER", "B-LOC"]


def first_tokens(encoded):
    """Return the position of each word's first token."""
    words = encoded.word_ids()
    return {word: words.index(word) for word in words if word is not None}


def encode(row, tokenizer):
    encoded = tokenizer(row["tokens"], is_split_into_words=True, truncation=True)
    labels = [-100] * len(encoded["input_ids"])
    for word, position in first_tokens(encoded).items():
        labels[position] = TAGS.index(row["ner_tags"][word])
    return {"input_ids": encoded["input_ids"], "attention_mask": encoded["attention_mask"], "labels": labels}


def train_tagger(name, rows, rounds=3, lr=0.0001):
    """Train on rows such as {"tokens": ["Ada", "visits", "Oslo"], "ner_tags": ["B-PER", "O", "B-LOC"]}."""
    tokenizer = AutoTokenizer.from_pretrained(name)
    items = [encode(row, tokenizer) for row in rows]
    loader = torch.utils.data.DataLoader(items, 8, collate_fn=DataCollatorForTokenClassification(tokenizer))
    model = AutoModelForTokenClassification.from_pretrained(name, num_labels=len(TAGS))
    run = federated.train(model, loader, clients=2, rounds=rounds, optimizer="adamw", lr=lr, metric="loss")
    return run, tokenizer


def tag(words, model, tokenizer):
    encoded = tokenizer(words, is_split_into_words=True, return_tensors="pt")
    best = model(encoded["input_ids"], encoded["attention_mask"]).logits[0].argmax(dim=1)
    return [TAGS[best[position]] for position in first_tokens(encoded).values()]
