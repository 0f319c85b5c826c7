# ---
# jupyter:
#   jupytext:
#     formats: ipynb,py:percent
#     text_representation:
#       extension: .py
#       format_name: percent
#   kernelspec:
#     display_name: Python 3
#     language: python
#     name: python3
# ---

# %% [markdown]
# # Federated averaging from scratch
#
# Five people have handwritten digits, which must not leave their desks. Together, they want to train a model
# that recognises all digits. Federated averaging ([McMahan et al., 2017](https://arxiv.org/abs/1602.05629))
# solves this: a server sends the model to some of them, they train it on their own digits, and the server
# averages the results. This is repeated for several rounds.
#
# In this tutorial, you write this algorithm with RoleML from scratch, and run it in a few seconds. You need
# numpy, scikit-learn and matplotlib. The digits are a part of scikit-learn, so nothing is downloaded.
#
# There are three steps: the model and the data, the *roles*, and the *actors* on which the roles run.

# %%
from __future__ import annotations

from typing import Any, Protocol, runtime_checkable

import numpy as np
from sklearn.datasets import load_digits

import roleml.essentials as rml

# %% [markdown]
# ## The data and the model
#
# The data are 1,797 images of 8 x 8 pixels. We keep 360 for testing, and divide the others into five stacks.
# The stacks are different on purpose: nearly three quarters of the 0s and 1s are in the first stack, those of
# the 2s and 3s in the second, and so on.

# %%
STACKS = 5


def load_stack(number: int | None) -> tuple[np.ndarray, np.ndarray]:
    """Return the pixels (n, 64) from 0 to 1, and the labels (n,) of a stack. `None` means the test set."""
    pixels, labels = load_digits(return_X_y=True)
    shuffle = np.random.default_rng(7)
    order = shuffle.permutation(len(labels))
    pixels, labels = pixels[order] / 16, labels[order]
    if number is None:
        return pixels[:360], labels[:360]
    pixels, labels = pixels[360:], labels[360:]
    anywhere = shuffle.integers(0, STACKS, len(labels))
    owner = np.where(shuffle.random(len(labels)) < 2 / 3, labels // 2, anywhere)
    return pixels[owner == number], labels[owner == number]


# %% [markdown]
# The model is a softmax regression. It has a single matrix, which calculates ten scores from 64 pixels and a
# constant 1.


# %%
class SoftmaxRegression:
    def __init__(self, learning_rate: float = 0.3, batch_size: int = 16) -> None:
        self.weights = np.zeros((65, 10))
        self.learning_rate = learning_rate
        self.batch_size = batch_size

    def fit_once(self, pixels: np.ndarray, labels: np.ndarray) -> float:
        """Train for one epoch by gradient descent in batches. Return the mean loss."""
        losses = []
        for start in range(0, len(labels), self.batch_size):
            x = with_constant(pixels[start : start + self.batch_size])
            y = labels[start : start + self.batch_size]
            probability = softmax(x @ self.weights)
            losses.append(-np.log(probability[range(len(y)), y]).mean())
            probability[range(len(y)), y] -= 1  # this is now the gradient of the scores
            self.weights -= self.learning_rate * x.T @ probability / len(y)
        return float(np.mean(losses))

    def accuracy(self, pixels: np.ndarray, labels: np.ndarray) -> float:
        return float(np.mean((with_constant(pixels) @ self.weights).argmax(axis=1) == labels))


def with_constant(pixels: np.ndarray) -> np.ndarray:
    return np.hstack([pixels, np.ones((len(pixels), 1))])


def softmax(scores: np.ndarray) -> np.ndarray:
    powers = np.exp(scores - scores.max(axis=1, keepdims=True))
    return powers / powers.sum(axis=1, keepdims=True)


# %% [markdown]
# ## The roles
#
# A *role* is a class with one responsibility. Roles on other machines can call its methods. It declares the
# objects that it needs, and the configuration provides them.
#
# ### The learner
#
# A learner has a model and a stack. Both are *elements*: the role declares their types, and the configuration
# defines the objects. `self.model()` returns the object, and creates it at the first call.
#
# Its method `improve` trains the given weights. This takes some time, so it is a *task*: the caller continues
# at once, and gets the result later. With `expand=True`, the method gets the entries of the message as
# keyword arguments, after the caller's id.


# %%
@runtime_checkable
class Trainable(Protocol):
    """The attributes that a learner needs of its model."""

    weights: np.ndarray

    def fit_once(self, pixels: np.ndarray, labels: np.ndarray) -> float: ...


class Learner(rml.Role):
    model: rml.Element[Trainable] = rml.Element(Trainable)
    stack: rml.Element[tuple] = rml.Element(tuple)

    @rml.Task(expand=True, concurrency=1)
    def improve(self, _caller: rml.RoleInstanceID, weights: np.ndarray, passes: int) -> dict[str, Any]:
        model, (pixels, labels) = self.model(), self.stack()
        model.weights = weights
        for _ in range(passes):
            model.fit_once(pixels, labels)
        return {"weights": model.weights, "samples": len(labels)}


# %% [markdown]
# ### The picker
#
# Only some learners take part in each round. A separate role selects them, so that you can replace the
# selection without changing the other roles. It is quick, so it is a *service*: the caller waits for the
# result.
#
# The picker selects from the members of the *relationship* `learner`. A relationship is a name for other
# roles. The configuration lists its members.


# %%
class Picker(rml.Role):
    def __init__(self, seed: int = 0) -> None:
        super().__init__()
        self.random = np.random.default_rng(seed)

    @rml.Service(expand=True)
    def pick(self, _caller: rml.RoleInstanceID, count: int) -> list[rml.RoleInstanceID]:
        everybody = sorted(self.ctx.members("learner"))
        self.require(count <= len(everybody), f"cannot pick {count} of {len(everybody)} learners")
        chosen = self.random.choice(len(everybody), size=count, replace=False)
        return [everybody[index] for index in sorted(chosen)]


# %% [markdown]
# ### The averager
#
# This role has the algorithm. Its method `run` has the same steps as the pseudo-code in the paper: select
# learners, send them the model, wait for the results, average them, and test the new model.
#
# `call_task_group` calls all selected learners at once. Their results arrive in any order and in several
# threads. A `TaskResultCollector` collects them, and returns all of them after the last one has arrived. The
# average is weighted by the number of samples.
#
# After each round, the role emits an *event* for all subscribers. It also logs the accuracy as a *metric*,
# for the comparison at the end.

# %%
from roleml.core.actor.group.util.collections import TaskResultCollector
from roleml.shared.collections.merger import DictKeyValueMerger


class Averager(rml.Role):
    model: rml.Element[SoftmaxRegression] = rml.Element(SoftmaxRegression)
    test_set: rml.Element[tuple] = rml.Element(tuple)

    averaged = rml.Event()
    metrics = rml.Metrics()

    @rml.Task(expand=True)
    def run(self, _caller: rml.RoleInstanceID, rounds: int, count: int, passes: int = 1) -> None:
        model = self.model()
        for number in range(1, rounds + 1):
            chosen = self.call("picker", "pick", {"count": count})
            results = TaskResultCollector(
                chosen, merger=DictKeyValueMerger(), on_error=rml.ErrorHandlingStrategy.RAISE_FIRST
            )
            self.call_task_group(
                chosen, "improve", {"passes": passes}, {"weights": model.weights}, on_result=results.push
            )
            model.weights = weighted_mean(results.result())
            accuracy = model.accuracy(*self.test_set())
            names = [learner.actor_name for learner in chosen]
            self.averaged.emit({"number": number, "accuracy": accuracy, "chosen": names})
            self.metrics.log(number, accuracy=accuracy)


def weighted_mean(results: dict[rml.RoleInstanceID, dict[str, Any]]) -> np.ndarray:
    # sorted, so that the sum does not depend on the order of arrival
    ordered = [results[learner] for learner in sorted(results)]
    total = sum(result["samples"] for result in ordered)
    return sum(result["weights"] * (result["samples"] / total) for result in ordered)


# %% [markdown]
# ### The experimenter
#
# The last role starts the run, and shows its progress. A `Runnable` role has its own thread, which calls
# `run` as soon as the role is ready. `@EventHandler` subscribes to an event of all members of a relationship,
# here of the averager.

# %%
from concurrent.futures import Future


class Experimenter(rml.Role, rml.Runnable):
    def __init__(self, rounds: int, count: int) -> None:
        super().__init__()
        self.rounds, self.count = rounds, count
        self.accuracies: list[float] = []
        self.curve: Future[list[float]] = Future()

    def run(self) -> None:
        self.call_task("averager", "run", {"rounds": self.rounds, "count": self.count}).result()

    @rml.EventHandler("averager", "averaged", expand=True)
    def note(self, _averager: rml.RoleInstanceID, number: int, accuracy: float, chosen: list[str]) -> None:
        self.accuracies.append(accuracy)
        print(f"round {number:2}  {'█' * int(accuracy * 40):40}  {accuracy:.3f}  {' '.join(chosen)}")
        if number == self.rounds:
            self.curve.set_result(self.accuracies)


# %% [markdown]
# ## The actors
#
# An *actor* is a node. It has a name, roles, and relationships. There are seven: five desks, a server, and a
# laptop for the experimenter. Their configurations are dictionaries here. In a project, you usually write
# them in YAML files, with the dotted names of classes.
#
# `server/averager` is the role `averager` of the actor `server`. The server has no relationship `picker`. So
# when the averager calls `picker`, this is the role of that name on the same actor.

# %%
learners = [f"desk{number}/learner" for number in range(STACKS)]

desks = [
    {
        "name": f"desk{number}",
        "roles": {
            "learner": {
                "class": Learner,
                "impl": {
                    "model": {"class": SoftmaxRegression, "constructor_args": {"learning_rate": 0.3}},
                    "stack": {"constructor": load_stack, "constructor_args": {"number": number}},
                },
            }
        },
    }
    for number in range(STACKS)
]

server = {
    "name": "server",
    "relationships": {"learner": learners},
    "roles": {
        "picker": {"class": Picker, "options": {"seed": 3}},
        "averager": {
            "class": Averager,
            "impl": {
                "model": {"class": SoftmaxRegression},
                "test_set": {"constructor": load_stack, "constructor_args": {"number": None}},
            },
        },
    },
}

laptop = {
    "name": "laptop",
    "relationships": {"averager": "server/averager"},
    "roles": {"experimenter": {"class": Experimenter, "options": {"rounds": 20, "count": 3}}},
}


# %% [markdown] Build the actors, then start them. With `wait_for_members_s`, any order is right: the
# experimenter on the laptop starts the run when the server is there.


# %%
def build(config: dict[str, Any]) -> rml.Actor:
    builder = rml.ActorBuilder()
    builder.load_config({**config, "wait_for_members_s": 60, "log_console_level": "WARNING"})
    return builder.build()


actors = [build(config) for config in [*desks, server, laptop]]
for actor in actors:
    actor.start()

curve = actors[-1].roles["experimenter"].curve.result(timeout=60)

for actor in reversed(actors):
    actor.stop()

# %% [markdown] For comparison, train a model at each desk alone. Most of its images show only two digits, so
# the common model is much better. And no image has left its desk.


# %%
def alone(number: int, passes: int = 20) -> float:
    model = SoftmaxRegression()
    for _ in range(passes):
        model.fit_once(*load_stack(number))
    return model.accuracy(*load_stack(None))


for number in range(STACKS):
    print(f"desk{number} alone {alone(number):.3f}")
print(f"together    {curve[-1]:.3f}")

# %% [markdown]
# ## How many desks should take part?
#
# Three desks took part in each round. To compare this with one and with five desks, run everything again.
# `run` starts and stops all actors of an experiment, and returns the logged metrics as a list of rows.
# `pandas.DataFrame` can make a table of them.
#
# A `Starter` replaces the experimenter, since we do not need its output.

# %%
from pathlib import Path

import matplotlib.pyplot as plt

from roleml.simulation import Experiment, run


class Starter(rml.Role, rml.Runnable):
    def __init__(self, count: int) -> None:
        super().__init__()
        self.count = count

    def run(self) -> None:
        self.call_task("averager", "run", {"rounds": 20, "count": self.count}).result()


curves = {3: curve}
for count in (1, 5):
    starter = {"class": Starter, "options": {"count": count}}
    phone = {**laptop, "name": "phone", "roles": {"starter": starter}}
    outcome = run(Experiment(Path("fedavg.py"), {"profiles": [*desks, server, phone]}).quieter())
    curves[count] = [row["accuracy"] for row in outcome.metrics]

figure, axes = plt.subplots(figsize=(7, 3.5))
for count, accuracies in sorted(curves.items()):
    axes.plot(range(1, 21), accuracies, label=f"{count} per round")
    print(f"{count} per round: {accuracies[4]:.3f} after 5 rounds, {accuracies[-1]:.3f} after 20")
axes.set(xlabel="round", ylabel="accuracy", xticks=range(0, 21, 5))
_ = axes.legend()

# %% [markdown] With one desk per round, the accuracy varies, since the model is always that of the last desk.
# Five desks are better at first. After twenty rounds, three desks are as good, with three fifths of the work.
#
# If the experiment is in a YAML file, `roleml sweep` does such a comparison with one command.

# %% [markdown]
# ## Exercises
#
# * Move `picker` to another actor: add the relationship `{"picker": "some-actor/picker"}` to the server, and
#   build that actor. The roles do not change.
# * Write a picker that selects the learners with the most samples. For this, the learner needs a service that
#   returns their number.
# * Replace `SoftmaxRegression` by your own network. A learner accepts any model with `weights` and
#   `fit_once`.
# * Use the library: `roleml demo` runs the same algorithm with the roles in `roleml.library`, and saves its
#   configuration.
