"""GPT-2 as a pipeline of two stages. If a replica of the second stage is lost, another one takes over."""

from __future__ import annotations

import uuid
from typing import Any

import torch
from transformers import AutoModelForCausalLM, AutoTokenizer, DynamicCache

import roleml.essentials as rml


def apply(blocks: Any, hidden: torch.Tensor, cache: DynamicCache) -> torch.Tensor:
    for block in blocks:
        hidden = block(hidden, cache, use_cache=True)
    return hidden


class Tail(rml.Role):
    """The second stage: the blocks from `cut` on. It keeps an attention cache for each session."""

    def __init__(self, model: str, cut: int) -> None:
        super().__init__()
        whole = AutoModelForCausalLM.from_pretrained(model).requires_grad_(False)
        self.blocks = whole.transformer.h[cut:]
        self.to_logits = torch.nn.Sequential(whole.transformer.ln_f, whole.lm_head)
        self.caches: dict[str, DynamicCache] = {}

    @rml.Task(expand=True)
    def next_token(self, _: rml.RoleInstanceID, key: str, hidden: torch.Tensor) -> int:
        hidden = apply(self.blocks, hidden, self.caches.setdefault(key, DynamicCache()))
        return int(self.to_logits(hidden[0, -1]).argmax())

    @rml.Task(expand=True)
    def forget(self, _: rml.RoleInstanceID, key: str) -> None:
        self.caches.pop(key, None)


class Head(rml.Role):
    """The first stage: the embeddings, and the blocks before `cut`."""

    tails = rml.WorkerPool("tail", slots=4)

    def __init__(self, model: str, cut: int) -> None:
        super().__init__()
        whole = AutoModelForCausalLM.from_pretrained(model).requires_grad_(False).transformer
        self.words, self.positions, self.blocks = whole.wte, whole.wpe, whole.h[:cut]
        self.tokenizer = AutoTokenizer.from_pretrained(model)

    @rml.Task(expand=True, self_contained=True)
    def generate(self, reader: rml.RoleInstanceID, prompt: str, count: int) -> str:
        tokens, cache = self.tokenizer.encode(prompt), DynamicCache()
        end = len(tokens) + count
        history = [self.encode(tokens, cache)]
        while len(tokens) < end:
            key, hidden = uuid.uuid4().hex, torch.cat(history, dim=1)  # a new session replays the history
            with self.tails.session() as session:
                try:
                    while len(tokens) < end:
                        job = session.submit("next-token", {"key": key}, {"hidden": hidden})
                        if isinstance(error := job.exception(), rml.HandlerError) and error.lost:
                            break
                        tokens.append(job.result())
                        text = self.tokenizer.decode(tokens[-1])
                        self.call(reader, "show", {"text": text, "tail": session.member})
                        hidden = self.encode(tokens[-1:], cache)
                        history.append(hidden)
                finally:
                    session.submit("forget", {"key": key})
        return str(self.tokenizer.decode(tokens))

    def encode(self, tokens: list[int], cache: DynamicCache) -> torch.Tensor:
        positions = cache.get_seq_length() + torch.arange(len(tokens))
        return apply(self.blocks, self.words(torch.tensor([tokens])) + self.positions(positions), cache)


class Reader(rml.Role, rml.Runnable):
    """Asks for a text, and prints each token as it is made."""

    def __init__(self, prompt: str, count: int) -> None:
        super().__init__()
        self.request = {"prompt": prompt, "count": count}

    @rml.Service(expand=True)
    def show(self, _: rml.RoleInstanceID, text: str, tail: rml.RoleInstanceID) -> None:
        print(f"{tail.actor_name}: {text!r}", flush=True)

    def run(self) -> None:
        print(repr(self.call_task("head", "generate", self.request).result()), flush=True)
