"""Asynchronous REINFORCE on CartPole: workers play with their newest policy, and a learner improves it."""

from __future__ import annotations

import contextlib
import queue
import threading
import time
from typing import Any

import gymnasium
import numpy as np

import roleml.essentials as rml

MOST_EPISODES = 10_000


class Worker(rml.Role, rml.Runnable):
    """Plays episodes. Each step of its environment takes `step_s` seconds."""

    needs_no_checkpoint = True

    def __init__(self, step_s: float) -> None:
        super().__init__()
        self.step_s = step_s
        self.has_policy = threading.Event()

    @rml.Task(expand=True, concurrency=1)
    def adopt(self, _: rml.RoleInstanceID, version: int, theta: np.ndarray, is_final: bool) -> None:
        self.policy = version, theta, is_final
        self.has_policy.set()

    def run(self) -> None:
        env = gymnasium.make("CartPole-v1")
        env.np_random = np.random.default_rng([self.ctx.seed, *str(self.id).encode(), self.ctx.start_number])
        while self.has_policy.wait():
            version, theta, is_final = self.policy
            if is_final:
                return
            task = self.call_task("buffer", "put", {"version": version}, self.play(env, theta))
            with contextlib.suppress(rml.TaskResultTimeoutError):  # the centre is away, perhaps for good
                if error := task.exception(timeout=5):
                    self.logger.warning("an episode is lost: %s", error)
            task.cancel()  # a timeout leaves the task running

    def play(self, env: Any, theta: np.ndarray) -> dict[str, Any]:
        """Return the gradient of the actions' log-probability, and the return of one episode."""
        state, _ = env.reset()
        gradient, total, is_over = np.zeros_like(theta), 0.0, False
        while not is_over:
            chance_of_right = 1 / (1 + np.exp(-state @ theta))
            action = int(env.np_random.random() < chance_of_right)
            gradient += (action - chance_of_right) * state
            state, reward, has_fallen, has_timed_out, _ = env.step(action)
            total += reward
            is_over = has_fallen or has_timed_out
        time.sleep(total * self.step_s)  # each step has the reward 1
        return {"gradient": gradient, "reward": total}


class Buffer(rml.Role):
    """Holds a few episodes. If it is full, a worker waits, and after a second its episode is dropped."""

    def __init__(self, capacity: int = 8) -> None:
        super().__init__()
        self.episodes: queue.Queue[dict[str, Any]] = queue.Queue(capacity)

    @rml.Task(expand=True, self_contained=True)
    def put(self, worker: rml.RoleInstanceID, **episode: Any) -> None:
        with rml.waiting(), contextlib.suppress(queue.Full):
            self.episodes.put({"worker": worker.actor_name, **episode}, timeout=1)

    @rml.Service(expand=True)
    def take(self, _: rml.RoleInstanceID) -> dict[str, Any] | None:
        with contextlib.suppress(queue.Empty):
            return self.episodes.get(timeout=1)
        return None


class Learner(rml.Role, rml.Runnable):
    """Takes a gradient step for each batch, and drops episodes that are more than `max_lag` versions old."""

    policy = rml.LatestValue("worker", "adopt")
    metrics = rml.Metrics()

    def __init__(self, batch_size: int = 8, lr: float = 0.5, max_lag: int = 3, goal: float = 475) -> None:
        super().__init__()
        self.batch_size, self.lr, self.max_lag, self.goal = batch_size, lr, max_lag, goal
        self.state = np.zeros(4), 0, list[float]()

    def state_dict(self) -> Any:
        return self.state

    def load_state_dict(self, state_dict: Any) -> None:
        self.state = state_dict

    def run(self) -> dict[str, Any]:
        theta, version, returns = self.state
        while len(returns) < 100 or np.mean(returns[-100:]) < self.goal:
            self.save_checkpoint()  # before any worker sees this version
            self.policy.publish({"version": version, "is_final": False}, {"theta": theta})
            batch = [self.take_fresh_episode(version) for _ in range(self.batch_size)]
            rewards = np.array([episode["reward"] for episode in batch])
            step = (rewards - rewards.mean()) @ np.array([episode["gradient"] for episode in batch])
            theta = theta + self.lr * step / (np.linalg.norm(step) + 1e-9)
            version += 1
            returns = returns + rewards.tolist()
            self.metrics.log(version, mean_return=np.mean(returns[-100:]))
            self.state = theta, version, returns
            if len(returns) > MOST_EPISODES:
                raise RuntimeError(f"{len(returns)} episodes have not reached a mean return of {self.goal}")
        self.save_checkpoint()
        self.policy.publish({"version": version, "is_final": True}, {"theta": theta})
        self.policy.flush(timeout_s=60)
        print(f"a mean return of {np.mean(returns[-100:]):.0f} after {len(returns)} episodes")
        return {"mean_return": np.mean(returns[-100:]), "episodes": len(returns)}

    def take_fresh_episode(self, version: int) -> Any:
        while True:
            if episode := self.call("buffer", "take"):
                lag = version - episode["version"]
                self.metrics.log(version, **{f"lag_{episode['worker']}": lag})
                if 0 <= lag <= self.max_lag:  # a restart without a checkpoint makes the lag negative
                    return episode
