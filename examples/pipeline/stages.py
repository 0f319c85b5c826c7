"""GPT-2 as a pipeline of two stages. Each of its actors may crash, and the text stays the same."""

from __future__ import annotations

import threading
import uuid
from typing import Any

import torch
from transformers import AutoModelForCausalLM, AutoTokenizer, DynamicCache

import roleml.essentials as rml


def apply(blocks: Any, hidden: torch.Tensor, cache: DynamicCache) -> torch.Tensor:
    """Pass new tokens through the blocks. Each attends to the cached tokens, and to no later one."""
    for block in blocks:
        cached, new = cache.get_seq_length(block.attn.layer_idx), hidden.shape[1]
        causal_mask = hidden.new_full((1, 1, new, cached + new), -torch.inf).triu(cached + 1)
        hidden = block(hidden, cache, causal_mask, use_cache=True)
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
        if cut < 1:
            raise ValueError(f"cut is {cut}, but the head needs at least one block")
        whole = AutoModelForCausalLM.from_pretrained(model).requires_grad_(False).transformer
        self.words, self.positions, self.blocks = whole.wte, whole.wpe, whole.h[:cut]
        self.tokenizer = AutoTokenizer.from_pretrained(model)

    @rml.Task(expand=True, self_contained=True)
    def generate(self, reader: rml.RoleInstanceID, prompt: str, count: int) -> str:
        tokens, cache = self.tokenizer.encode(prompt), DynamicCache()
        start, end = len(tokens), len(tokens) + count
        tokens += self.call(reader, "get-tokens")  # after a crash, continue with those that it has
        history = [self.encode(tokens, cache)]
        while len(tokens) < end:
            key, hidden = uuid.uuid4().hex, torch.cat(history, dim=1)  # a new session replays the history
            with self.tails.session() as session:
                try:
                    while len(tokens) < end:
                        job = session.submit("next-token", {"key": key}, {"hidden": hidden})
                        if isinstance(error := job.exception(), rml.HandlerError) and error.lost:
                            break
                        position, token = len(tokens) - start, job.result()
                        text = self.tokenizer.decode(token)
                        args = {"position": position, "token": token, "text": text, "tail": session.member}
                        self.call(reader, "show", args)
                        tokens.append(token)
                        hidden = self.encode(tokens[-1:], cache)
                        history.append(hidden)
                finally:
                    session.submit("forget", {"key": key}).exception()  # a lost replica has forgotten it
        return str(self.tokenizer.decode(tokens))

    def encode(self, tokens: list[int], cache: DynamicCache) -> torch.Tensor:
        positions = cache.get_seq_length() + torch.arange(len(tokens))
        return apply(self.blocks, self.words(torch.tensor([tokens])) + self.positions(positions), cache)


class Reader(rml.Role, rml.Runnable):
    """Asks for a text, and prints each token as it is made."""

    heads = rml.WorkerPool("head", attempts=20)

    def __init__(self, prompt: str, count: int) -> None:
        super().__init__()
        self.request = {"prompt": prompt, "count": count}
        self.tokens: list[int] = []
        self.lock = threading.Lock()

    def state_dict(self) -> list[int]:
        return list(self.tokens)

    def load_state_dict(self, state_dict: list[int]) -> None:
        self.tokens = state_dict

    @rml.Service(expand=True)
    def get_tokens(self, _: rml.RoleInstanceID) -> list[int]:
        return list(self.tokens)

    @rml.Service(expand=True, checkpoint=True)
    def show(
        self, _: rml.RoleInstanceID, position: int, token: int, text: str, tail: rml.RoleInstanceID
    ) -> None:
        with self.lock:
            if position == len(self.tokens):  # a job may run twice, and then sends a token again
                print(f"{tail.actor_name}: {text!r}", flush=True)
                self.tokens.append(token)

    def run(self) -> dict[str, str]:
        text = self.heads.submit("generate", self.request).result()
        print(repr(text), flush=True)
        return {"text": text}
