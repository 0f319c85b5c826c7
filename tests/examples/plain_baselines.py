"""The methods of `examples/baselines` as plain torch on flat vectors, without RoleML or the examples.

Each function takes the first weights, the clients, the cohorts and the rounds' learning rates. It returns the
shared weights, or None without a shared model, and the personal weights by client.
"""

from __future__ import annotations

from collections import defaultdict
from itertools import cycle, islice

import torch
from torch.nn.functional import cosine_similarity, cross_entropy

INPUTS, HIDDEN, CLASSES, BATCH = 5, 6, 4, 8
BODY = (INPUTS + 1) * HIDDEN
IS_BODY = (torch.arange(BODY + (HIDDEN + 1) * CLASSES) < BODY).float()
IS_HEAD = 1 - IS_BODY


class Client:
    """A client's samples. A round has two epochs, or `steps` batches that go on where the last ones ended."""

    def __init__(self, x, y, steps=None):
        self.x, self.y, self.size, self.steps = x, y, len(y), steps
        self.epoch = list(zip(x.split(BATCH), y.split(BATCH), strict=True))
        self.endless = defaultdict(lambda: cycle(self.epoch))

    def round(self, model="shared"):
        return list(islice(self.endless[model], self.steps or 2 * len(self.epoch)))


def features(w, x):
    return torch.tanh(x @ w[: INPUTS * HIDDEN].view(HIDDEN, INPUTS).T + w[INPUTS * HIDDEN : BODY])


def logits(w, x):
    return features(w, x) @ w[BODY:-CLASSES].view(CLASSES, HIDDEN).T + w[-CLASSES:]


def loss(w, x, y):
    return cross_entropy(logits(w, x), y)


def gradient(w, x, y, objective=loss):
    w = w.detach().requires_grad_()
    return torch.autograd.grad(objective(w, x, y), w)[0]


def sgd(w, batches, lr, objective=loss, mask=1):
    for x, y in batches:
        w = w - lr * mask * gradient(w, x, y, objective)
    return w


def mean(values, clients):
    return sum(clients[k].size * value for k, value in values.items()) / sum(clients[k].size for k in values)


def moon(w, clients, cohorts, rates, mu, temperature):
    previous = {}
    for cohort, lr in zip(cohorts, rates, strict=True):
        for k in cohort:
            previous.setdefault(k, w)

            def objective(v, x, y, shared=w, old=previous[k]):
                near, far = (
                    (cosine_similarity(features(v, x), features(other, x)) / temperature).exp()
                    for other in (shared, old)
                )
                return loss(v, x, y) - mu * (near / (near + far)).log().mean()

            previous[k] = sgd(w, clients[k].round(), lr, objective)
        w = mean({k: previous[k] for k in cohort}, clients)
    return w, {}


def feddyn(w, clients, cohorts, rates, alpha):
    gradients = {}
    for cohort, lr in zip(cohorts, rates, strict=True):
        trained = {}
        for k in cohort:
            own = gradients.get(k, 0 * w)
            v = w
            for x, y in clients[k].round():
                v = v - lr * (gradient(v, x, y) - own + alpha * (v - w))
            gradients[k] = own - alpha * (v - w)
            trained[k] = v
        h = mean(gradients, clients) * len(gradients) / len(clients)  # the others have the gradient 0
        w = mean(trained, clients) - h / alpha
    return w, {}


def fedlc(w, clients, cohorts, rates, tau):
    for cohort, lr in zip(cohorts, rates, strict=True):
        trained = {}
        for k in cohort:
            counts = torch.tensor([float((clients[k].y == label).sum()) for label in range(CLASSES)])

            def objective(v, x, y, margins=tau * counts**-0.25):  # infinite for a missing class
                return cross_entropy(logits(v, x) - margins, y)

            trained[k] = sgd(w, clients[k].round(), lr, objective)
        w = mean(trained, clients)
    return w, {}


def fedrep(w, clients, cohorts, rates, head_passes):
    heads = dict.fromkeys(range(len(clients)), w * IS_HEAD)
    for cohort, lr in zip(cohorts, rates, strict=True):
        trained = {}
        for k in cohort:
            v = w * IS_BODY + heads[k]
            for _ in range(head_passes):
                v = sgd(v, clients[k].round("head"), lr, mask=IS_HEAD)
            heads[k] = v * IS_HEAD
            trained[k] = sgd(v, clients[k].round(), lr, mask=IS_BODY)
        w = mean(trained, clients)
    return None, {k: w * IS_BODY + head for k, head in heads.items()}


def fedbabu(w, clients, cohorts, rates, tuning_passes):
    return fine_tuned(w, clients, cohorts, rates, tuning_passes, mask=IS_BODY)


def fine_tuned(w, clients, cohorts, rates, tuning_passes, mask=1):
    for cohort, lr in zip(cohorts, rates, strict=True):
        w = mean({k: sgd(w, clients[k].round(), lr, mask=mask) for k in cohort}, clients)
    return w, {k: sgd(w, tuning_passes * client.epoch, rates[0]) for k, client in enumerate(clients)}


def pfedme(w, clients, cohorts, rates, lam, steps, personal_lr, beta):
    personal = {}
    for cohort, lr in zip(cohorts, rates, strict=True):
        trained = {}
        for k in cohort:
            theta = own = w
            for batch in clients[k].round():

                def envelope(v, x, y, own=own):
                    return loss(v, x, y) + lam / 2 * (v - own).square().sum()

                theta = sgd(theta, [batch] * steps, personal_lr, envelope)
                own = own - lr * lam * (own - theta)
            trained[k], personal[k] = own, theta
        w = w + beta * (mean(trained, clients) - w)
    return w, personal


def per_fedavg(w, clients, cohorts, rates, alpha):
    for cohort, lr in zip(cohorts, rates, strict=True):
        trained = {}
        for k in cohort:
            v = w
            for x, y in clients[k].round():
                half = (len(y) + 1) // 2
                v = v - lr * gradient(v - alpha * gradient(v, x[:half], y[:half]), x[half:], y[half:])
            trained[k] = v
        w = mean(trained, clients)
    return w, {k: w - alpha * gradient(w, client.x, client.y) for k, client in enumerate(clients)}


def apfl(w, clients, cohorts, rates, alpha):
    kept, personal = {}, {}
    for cohort, lr in zip(cohorts, rates, strict=True):
        trained = {}
        for k in cohort:
            v, ratio = kept.get(k, (w, torch.tensor(alpha)))
            own = w
            for x, y in clients[k].round():
                v, ratio = v.detach().requires_grad_(), ratio.detach().requires_grad_()
                of_v, of_ratio = torch.autograd.grad(loss(ratio * v + (1 - ratio) * own, x, y), (v, ratio))
                v, ratio = (v - lr * of_v).detach(), (ratio - lr * of_ratio).clamp(0, 1).detach()
                own = own - lr * gradient(own, x, y)
            kept[k], trained[k], personal[k] = (v, ratio), own, ratio * v + (1 - ratio) * own
        w = mean(trained, clients)
    return w, personal


def fedproto(w, clients, cohorts, rates, lam):
    personal = dict.fromkeys(range(len(clients)), w)
    prototypes = {}

    def objective(v, x, y):
        pairs = zip(features(v, x), y.tolist(), strict=True)
        errors = [(z - prototypes[label]).square().mean() for z, label in pairs if label in prototypes]
        return loss(v, x, y) + lam * sum(errors) / len(y)

    for cohort, lr in zip(cohorts, rates, strict=True):
        for k in cohort:
            personal[k] = sgd(personal[k], clients[k].round(), lr, objective)
        z = torch.cat([features(personal[k], clients[k].x) for k in cohort])
        y = torch.cat([clients[k].y for k in cohort])
        prototypes.update({label: z[y == label].mean(0) for label in y.unique().tolist()})
    return None, personal


def qfedavg(w, clients, cohorts, rates, q):
    for cohort, lr in zip(cohorts, rates, strict=True):
        deltas, hs = {}, {}
        for k in cohort:
            f = loss(w, clients[k].x, clients[k].y)
            step = (w - sgd(w, clients[k].round(), lr)) / lr
            deltas[k] = f**q * step
            hs[k] = q * f ** (q - 1) * step.square().sum() + f**q / lr
        w = w - mean(deltas, clients) / mean(hs, clients)
    return w, {}


def power_of_choice(w, clients, candidate_sets, rates, count):
    for candidates, lr in zip(candidate_sets, rates, strict=True):
        losses = {k: loss(w, clients[k].x, clients[k].y) for k in candidates}
        cohort = sorted(losses, key=losses.get)[-count:]
        w = sum(sgd(w, clients[k].round(), lr) for k in cohort) / count
    return w, {}


def attacked(w, clients, cohorts, rates, attackers, factor=1, flips=False):
    for cohort, lr in zip(cohorts, rates, strict=True):
        trained = {}
        for k in cohort:
            batches = clients[k].round()
            if flips and k < attackers:
                batches = [(x, CLASSES - 1 - y) for x, y in batches]
            trained[k] = w + (factor if k < attackers else 1) * (sgd(w, batches, lr) - w)
        w = mean(trained, clients)
    return w, {}
