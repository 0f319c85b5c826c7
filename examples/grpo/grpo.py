"""GRPO on a language model: workers complete prompts such as "min(3,7)=", and a learner improves it."""

from __future__ import annotations

import random
import threading
from concurrent.futures import Future
from typing import Any, cast

import torch
from transformers import AutoModelForCausalLM, AutoTokenizer

import roleml.essentials as rml

Tensors = dict[str, torch.Tensor]

PAIRS = [(a, b) for a in range(10) for b in range(10) if a != b]
HELD_OUT = torch.tensor([pair for pair in PAIRS if sum(pair) % 5 == 0])  # in both orders
TRAINING = torch.tensor([pair for pair in PAIRS if sum(pair) % 5 != 0])
JOBS_PER_STEP, PROMPTS_PER_JOB, ANSWERS_PER_PROMPT = 2, 8, 16


class Policy:
    """A language model that answers the prompt for each pair of digits with one token."""

    def __init__(self, model: str, dtype: torch.dtype) -> None:
        self.tokenizer = AutoTokenizer.from_pretrained(model)
        self.model = AutoModelForCausalLM.from_pretrained(model, dtype=dtype)

    def log_chances(self, pairs: torch.Tensor) -> Any:
        prompts = self.tokenizer([f"min({a},{b})=" for a, b in pairs.tolist()], return_tensors="pt").input_ids
        return self.model(prompts, logits_to_keep=1, use_cache=False).logits[:, -1].float().log_softmax(-1)

    def right_answers(self, pairs: torch.Tensor) -> Any:
        return self.tokenizer([str(min(pair)) for pair in pairs.tolist()], return_tensors="pt").input_ids

    @torch.no_grad()
    def held_out_chance(self) -> float:
        return float(self.log_chances(HELD_OUT).gather(1, self.right_answers(HELD_OUT)).exp().mean())

    @torch.no_grad()
    def sample(self, seed: int) -> Tensors:
        generator = torch.Generator().manual_seed(seed)
        pairs = TRAINING[torch.randperm(len(TRAINING), generator=generator)[:PROMPTS_PER_JOB]]
        log_chances = self.log_chances(pairs)
        tokens = log_chances.exp().multinomial(ANSWERS_PER_PROMPT, replacement=True, generator=generator)
        rewards = (tokens == self.right_answers(pairs)).float()
        return {"pairs": pairs, "tokens": tokens, "old": log_chances.gather(1, tokens), "rewards": rewards}

    def improve(self, optimizer: torch.optim.Optimizer, batch: Tensors) -> None:
        """Take a step of GRPO, which compares each answer with the others to the same prompt."""
        rewards = batch["rewards"]
        advantage = (rewards - rewards.mean(1, keepdim=True)) / (rewards.std(1, keepdim=True) + 1e-4)
        ratio = (self.log_chances(batch["pairs"]).gather(1, batch["tokens"]) - batch["old"]).exp()
        loss = -torch.min(ratio * advantage, ratio.clamp(0.8, 1.28) * advantage).mean()
        loss.backward()
        optimizer.step()
        optimizer.zero_grad()

    def dither(self, seed: int) -> None:
        """Randomise the fp32 bits that bf16 lacks. Otherwise, rounding hides the first steps from workers."""
        generator = torch.Generator().manual_seed(seed)
        for weight in self.model.parameters():
            noise = torch.randint(-32767, 32768, weight.shape, dtype=torch.int32, generator=generator)
            weight.data.view(torch.int32).add_(noise * (weight != 0))

    def bf16_weights(self) -> Tensors:  # unlike state_dict, named_parameters has tied weights only once
        return {name: weight.detach().bfloat16() for name, weight in self.model.named_parameters()}


class Worker(rml.Role):
    needs_no_checkpoint = True

    def __init__(self, model: str) -> None:
        super().__init__()
        self.policy, self.lock = Policy(model, torch.bfloat16), threading.Lock()

    @rml.Task(expand=True, concurrency=1)
    def adopt(self, _: rml.RoleInstanceID, weights: Tensors) -> None:
        with self.lock:
            self.policy.model.load_state_dict(weights, strict=False)

    @rml.Task(expand=True)
    def sample(self, _: rml.RoleInstanceID, seed: int) -> Tensors:
        with self.lock:
            return self.policy.sample(seed)


class Learner(rml.Role, rml.Runnable):
    """Learns from one batch in fp32, while the workers sample the next one in bf16."""

    weights = rml.LatestValue("worker", "adopt", changes=True)
    workers = rml.WorkerPool("worker")
    metrics = rml.Metrics()

    def __init__(self, model: str, steps: int = 30, lr: float = 1e-5) -> None:
        super().__init__()
        self.model, self.steps, self.lr = model, steps, lr

    def submit_jobs(self, seeds: random.Random) -> list[Future[Tensors]]:
        return [self.workers.submit("sample", {"seed": seeds.getrandbits(32)}) for _ in range(JOBS_PER_STEP)]

    def run(self) -> dict[str, float]:
        policy, seeds = Policy(self.model, torch.float32), random.Random(self.ctx.seed)
        policy.dither(seeds.getrandbits(32))
        optimizer = torch.optim.AdamW(policy.model.parameters(), self.lr, weight_decay=0, fused=True)
        chance_before = policy.held_out_chance()
        self.metrics.log(0, held_out_chance=chance_before)
        self.weights.publish({}, {"weights": policy.bf16_weights()})
        if not self.weights.flush():
            raise RuntimeError("a worker could not take the first weights; its log says why")
        jobs = self.submit_jobs(seeds)
        for step in range(1, self.steps + 1):
            samples = [job.result() for job in jobs]
            jobs = self.submit_jobs(seeds) if step < self.steps else []
            batch = {name: torch.cat([each[name] for each in samples]) for name in samples[0]}
            policy.improve(optimizer, batch)
            sent_bytes = cast("rml.BaseActor", self.base).sent.nbytes
            self.metrics.log(step, reward=batch["rewards"].mean().item(), sent_bytes=sent_bytes)
            self.weights.publish({}, {"weights": policy.bf16_weights()})
        self.weights.flush()
        chance_after = policy.held_out_chance()
        self.metrics.log(self.steps, held_out_chance=chance_after)
        return {"chance_before": chance_before, "chance_after": chance_after}
