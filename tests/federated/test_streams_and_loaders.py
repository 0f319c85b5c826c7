"""Finite streams, loaders for tests, and workers behave as in the user's own training loop."""

from __future__ import annotations

import itertools
import random
import resource
from pathlib import Path

import numpy as np
import psutil
import pytest
import torch
from torch import nn
from torch.utils.data import DataLoader, Subset, TensorDataset, get_worker_info

from roleml import federated, simulation
from roleml.core.actor import rng_state
from roleml.experiments.experiment import Experiment
from roleml.experiments.in_steps import began_in_steps
from roleml.experiments.short_form.earlier.resumed_run import continued_reading
from roleml.experiments.short_form.earlier.stored_decisions import StoredDecisions
from roleml.federated.training import experiment_of
from roleml.hub.at_user.packing import Draft
from roleml.library.caveats import CaveatKind
from roleml.library.data.batching import batches as batches_module
from roleml.library.data.batching import stream_batches
from roleml.library.data.common.decisions import LOADS_AS_RELEASED, RESTARTS_EACH_PASS, decisions_as_text
from roleml.library.data.common.options import STORED_DECISIONS
from roleml.library.data.data import read, read_configured
from roleml.library.data.in_python import stored_items
from roleml.runs.settings import settings
from tests.federated.site_readers import READERS
from tests.federated.test_data_on_disk import (
    Made,
    Stream,
    children,
    net,
    noise,
    numbered,
    numbers_in,
    plain,
    weights,
)

pytestmark = [
    pytest.mark.one_try("code"),
    pytest.mark.filterwarnings("ignore:This DataLoader will create", "ignore:.*use of fork"),
]


@pytest.fixture(autouse=True)
def _in_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


class Items(torch.utils.data.IterableDataset):
    def __init__(self, items, jitter=0.0):
        self.items = items
        self.jitter = jitter

    def __iter__(self):
        for x, y in self.items:
            yield x + torch.tensor([0, 0, 0, self.jitter * random.random()]), y


def with_late_class():
    return [(numbered(index)[0], 2 if index >= 300 else index % 2) for index in range(360)]


def train(model, data, **options):
    return federated.train(model, data, **{"rounds": 2, "quiet": True, **options})


def fit_with_own_loader(model, batches, optimizer):
    for x, y in DataLoader(batches.dataset, batch_size=20):
        optimizer.zero_grad()
        nn.functional.cross_entropy(model(x), y).backward()
        optimizer.step()


@pytest.mark.first_rows(2)
@pytest.mark.parametrize(
    ("wrap", "options"),
    [(list, {}), (iter, {}), (list, {"prefetch": 2}), (list, {"fit": fit_with_own_loader})],
)
def test_a_finite_stream_has_the_parts_scores_and_weights_of_the_same_arrays(wrap, options):
    items = with_late_class()
    model = nn.Linear(4, 3)
    expected = train(model, [tuple(torch.utils.data.default_collate(items))] * 2, **options)
    run = train(model, [DataLoader(Items(wrap(items)), 32) for _ in range(2)], **options)
    assert torch.equal(run.model.weight, expected.model.weight)
    assert run.result["test_loss"] == expected.result["test_loss"]
    np.testing.assert_equal(run.data.arrays("test"), expected.data.arrays("test"))


def test_a_finite_stream_can_have_noise_for_records():
    assert len(train(nn.Linear(4, 3), [Items(with_late_class())], epsilon=8, of="records").classes) == 3


def test_a_stream_that_shuffles_itself_has_the_same_parts_in_each_reading():
    stream = Stream(lambda: random.SystemRandom().sample(range(300), 300))
    first, second = (numbers_in(read([stream]).batches("test")) for _ in range(2))
    assert first == second
    assert len(first) == 60


@pytest.mark.parametrize("buffer_bytes", [5000, 1 << 24])
def test_a_random_stream_is_new_and_shuffled_in_each_pass_and_tested_as_a_whole(buffer_bytes, monkeypatch):
    monkeypatch.setattr(stream_batches, "_SHUFFLED_BYTES", buffer_bytes)
    data = read([Items(with_late_class(), jitter=1), Items(iter(with_late_class()))], validation=0)
    assert len(data.schema.classes) == 3
    assert not data.stream_caveats
    for client in (0, 1):
        trained, tested = (numbers_in(data.batches(part, client)) for part in ("train", "test"))
        assert max(tested) > 300
        assert len(tested) == 72
        assert sorted(trained + tested) == list(range(360))
        assert numbers_in([data.arrays("train", client)]) == sorted(trained) != trained
        assert numbers_in([data.arrays("test", client)]) == tested
    batches = data.batches("train", 0)
    first, second = ({value for x, _ in batches for value in x[:, 3]} for _ in range(2))
    assert not first & second


@pytest.mark.parametrize("jitter", [0, 1])
def test_a_stream_keeps_its_order_without_shuffle(jitter):
    trained = numbers_in(read([Items(with_late_class(), jitter)], shuffle=False).batches())
    assert trained == sorted(trained)


def test_prefetch_stores_a_random_stream_and_says_so():
    data = read([Items(with_late_class(), jitter=1)], prefetch=2)
    assert len(numbers_in(data.batches())) == 252
    assert "the same in each epoch" in data.warnings[0]


@pytest.mark.parametrize(
    ("limits", "options", "has_caveat"),
    [
        ({"MOST_ITEMS": 300}, {}, False),
        ({"MOST_ITEMS": 299}, {}, True),
        ({"MOST_BYTES": 1000}, {}, True),
        ({}, {"local_steps": 2}, True),
        ({}, {"local_steps": 2, "test": Made(9, plain), "validation": 0}, False),
    ],
)
def test_a_score_of_the_first_items_has_a_caveat(limits, options, has_caveat, monkeypatch):
    for name, limit in limits.items():
        monkeypatch.setattr(stored_items, name, limit)
    run = train(net(), [Stream(lambda: range(300))], rounds=1, **options)
    assert (CaveatKind.FIRST_ITEMS_TESTED in [each.kind for each in run.caveats]) == has_caveat


def test_a_run_that_began_to_read_its_stream_in_each_pass_continues_so():
    streams = [Stream(lambda: range(300))]
    earlier = {STORED_DECISIONS: decisions_as_text({RESTARTS_EACH_PASS: True})}
    expected = read(streams, **earlier)
    stored = StoredDecisions(data=expected.decisions, checksum=expected.checksum, seed=0, is_old=True)
    for source in (streams, read(streams)):
        continued = read(**continued_reading(stored, {"source": source}))
        assert max(numbers_in(continued.batches("test"))) < 256
        assert numbers_in(continued.batches()) == sorted(numbers_in(expected.batches()))
    with pytest.raises(ValueError, match="began to read its stream in each pass"):
        read(streams).batches().load_state_dict(expected.batches().state_dict())


def test_local_steps_do_not_look_for_the_end_of_a_stream():
    numbers = itertools.count()
    weights([Stream(lambda: numbers)], local_steps=2)
    assert next(numbers) < 1000


@pytest.mark.parametrize("from_function", [False, True])
def test_read_leaves_it_to_the_training_whether_a_stream_needs_an_end(from_function):
    counters = []

    def sensor(_):
        numbers = itertools.count()
        counters.append(numbers)
        return Stream(lambda: numbers)

    data = read(sensor, clients=1) if from_function else read([sensor(0)])
    run = train(net(), data, local_steps=2)
    (numbers,) = counters
    assert next(numbers) < 1000
    np.testing.assert_equal(run.data.arrays("test"), data.arrays("test"))


def test_each_attribute_of_unread_streams_reads_them():
    streams = [Stream(lambda: range(20))]
    assert all(hasattr(read(streams), name) for name in vars(read(streams, in_steps=False)))


def test_handwritten_roles_with_local_steps_do_not_look_for_the_end_of_a_stream():
    numbers = itertools.count()
    generated = experiment_of(model=net(), data=[Stream(lambda: numbers)], local_steps=2, rounds=1)
    for setting in list(settings(generated.config)):
        if isinstance(setting.value, dict):
            setting.value.pop("in_steps", None)
    assert "'in_steps'" not in str(generated.config)
    simulation.run(Experiment(generated.path, generated.config))
    assert next(numbers) < 2000


@pytest.mark.parametrize("in_steps", [False, True])
def test_a_checkpoint_tells_whether_the_end_of_its_stream_was_sought(in_steps):
    state = read([Items(with_late_class(), jitter=1)], in_steps=in_steps).batches().state_dict()
    assert began_in_steps({"trainer": {"elements": {"dataset": {"object": state}}}}) == in_steps


def test_a_run_that_began_with_one_reading_of_its_stream_continues_with_one():
    earlier = {STORED_DECISIONS: decisions_as_text({LOADS_AS_RELEASED: True})}
    expected = read([Items(with_late_class())], **earlier)
    stored = StoredDecisions(data=expected.decisions, checksum=expected.checksum, seed=0, is_old=True)
    continued = read_configured(continued_reading(stored, {"source": [Items(iter(with_late_class()))]}))
    np.testing.assert_equal(continued.arrays(), expected.arrays())


class Shuffled(Items):
    def __iter__(self):
        return iter(Items(random.sample(self.items, len(self.items)), self.jitter))


@pytest.mark.parametrize(("kind", "jitter"), [(Shuffled, 1), (Shuffled, 0), (Items, 1)])
@pytest.mark.parametrize("in_steps", [False, True])
def test_the_user_learns_if_a_stream_trains_on_its_test_items(kind, jitter, in_steps, caplog):
    data = read([kind(with_late_class()[:300], jitter)], in_steps=in_steps)
    leaked = set(numbers_in(data.batches())) & set(numbers_in(data.batches("test")))
    assert bool(leaked) == (kind is Shuffled and jitter > 0)
    told = caplog.text if in_steps else " ".join(map(str, data.stream_caveats))
    assert ("may have trained on" in told) == bool(leaked)


def test_a_long_stream_with_only_one_reading_never_loses_items_silently(monkeypatch):
    monkeypatch.setattr(stored_items, "MOST_ITEMS", 50)
    for others in ([], [Items(with_late_class())]):
        data = read([*others, Items(iter(with_late_class()))], test=0, validation=0)
        batches = data.batches("train", len(others))
        assert sorted(numbers_in(batches)) == sorted(numbers_in(batches)) == list(range(360))
    hidden = iter(range(400))
    with pytest.raises(ValueError, match="would miss its first items"):
        list(read([Stream(lambda: hidden)]).batches())


def test_rows_that_equal_a_held_out_one_are_trained_on_or_reported(caplog):
    streams = [Stream(lambda: [*range(256), *range(256)])]
    data = read(streams, validation=0)
    assert len(numbers_in(data.batches())) + data.size("test") == 512
    assert "skips further items" not in caplog.text
    list(read(streams, in_steps=True).batches())
    assert "skips further items" in caplog.text


def cox(risk, time, event):
    log_totals = (risk[:, 0].exp() * (time[None, :] >= time[:, None])).sum(1).log()
    return ((log_totals - risk[:, 0]) * event).sum() / max(event.sum(), 1)


def squeezing(risk, time, event):
    return nn.functional.binary_cross_entropy_with_logits(risk.squeeze(), event)


def largest_error(risk, time, event):
    return (risk[:, 0] - time).abs().max()


@pytest.mark.parametrize(
    ("loss", "given", "used"), [(cox, 1, 16), (squeezing, 1, 16), (cox, 4, 4), (largest_error, 1, 1)]
)
def test_a_test_loader_keeps_its_size_unless_batches_of_one_are_useless(loss, given, used):
    patients = TensorDataset(noise(0, 32, 4), noise(1, 32), noise(2, 32).round())
    parts = {"validation": DataLoader(patients, given), "test": DataLoader(patients, given)}
    run = train(nn.Linear(4, 1), DataLoader(patients, 16), loss=loss, clients=1, **parts)
    losses = [loss(run.model(x), *targets).item() for x, *targets in DataLoader(patients, used)]
    assert run.result["test_loss"] == pytest.approx(np.mean(losses), rel=1e-5)
    assert ("uses the run's batch size" in (run.folder / "notes.json").read_text()) == (given != used)


def test_plain_tensors_need_no_workers():
    tensors = Subset(TensorDataset(noise(0, 20, 4), torch.arange(20) % 2), range(16))
    assert read(DataLoader(tensors, num_workers=2)).batches().workers == 0
    assert read(tensors, loader_workers=1).batches().workers == 1


class Cached(Made):
    def __getitem__(self, index):
        if index not in self.reads:
            with Path("reads").open("a") as file:
                file.write(f"{index}\n")
        return super().__getitem__(index)


@pytest.mark.long
@pytest.mark.parametrize(("most_workers", "reads"), [(2, 1), (1, 3)])
def test_persistent_workers_keep_their_cache_while_the_clients_are_few(most_workers, reads, monkeypatch):
    monkeypatch.setattr(batches_module, "_MOST_PERSISTENT_WORKERS", most_workers)
    before = children()
    options = {"clients": 2, "rounds": 3, "test": 0, "classes": [0, 1]}
    found = weights(DataLoader(Cached(60, plain), num_workers=1, persistent_workers=True), **options)
    assert children() <= before
    assert Path("reads").read_text().split().count("50") == reads
    assert found == weights(Made(60, plain), **options)


def test_persistent_workers_serve_unfinished_and_simultaneous_passes():
    loader = DataLoader(Made(20, numbered), num_workers=1, persistent_workers=True)
    batches = read(loader, batch_size=2, shuffle=False, test=0, validation=0).batches()
    next(iter(batches))
    first, second = zip(*zip(batches, batches, strict=True), strict=True)
    assert numbers_in(first) == numbers_in(second) == numbers_in(batches) == list(range(20))


class OwnGenerators:
    def __init__(self):
        self.others = [
            np.random.default_rng(0),
            np.random.default_rng(0),
            np.random.RandomState(0),
            random.Random(0),
        ]
        self.of_torch = torch.Generator()

    def __call__(self, index):
        drawn = [each.random() for each in self.others]
        return np.array([*drawn, torch.rand((), generator=self.of_torch).item()]), index % 2


@pytest.mark.long
def test_the_generators_of_a_dataset_give_new_numbers_in_each_pass():
    def two_passes(workers):
        batches = read(Made(12, OwnGenerators()), loader_workers=workers, batch_size=2).batches()
        return np.concatenate([x for _ in range(2) for x, _ in batches])

    drawn = two_passes(1)
    assert len(np.unique(drawn[:, 1:])) == drawn[:, 1:].size
    np.testing.assert_equal(drawn[:, 0], drawn[:, 1])
    np.testing.assert_equal(two_passes(2), drawn)


def photo(index):
    return torch.full((3, 96, 96), float(index)), index % 2


@pytest.mark.parametrize("raw", [None, True])
def test_kept_batches_hold_no_file_descriptors(raw):
    batches = read(Made(60, photo), loader_workers=1, batch_size=1, raw=raw).batches()
    before = psutil.Process().num_fds()
    kept = list(batches)
    assert psutil.Process().num_fds() - before < len(kept) / 4


def test_full_shared_memory_gives_the_same_batches_or_advice(caplog):
    def limit_shared_memory(_):
        assert get_worker_info() is not None
        resource.setrlimit(resource.RLIMIT_FSIZE, (100_000, 100_000))

    loader = DataLoader(Made(12, photo), num_workers=1, worker_init_fn=limit_shared_memory)
    np.testing.assert_equal(list(read(loader).batches()), list(read(loader.dataset).batches()))
    assert "--shm-size" in caplog.text
    with pytest.raises(OSError, match="--shm-size"):
        list(read(loader, raw=True).batches())


@pytest.mark.check
@pytest.mark.parametrize(
    "make",
    [
        lambda: read((noise(0, 20, 4), torch.arange(20) % 2), augment=[torch.rand_like]).share(),
        lambda: read(Made(20, OwnGenerators())).share(),
        lambda: Made(20, lambda index: (np.random.rand(4), 0)),
    ],
)
def test_the_seed_of_a_run_does_not_tell_the_augmentation_of_protected_records(make):
    def first_record():
        with rng_state.seeded("public"):
            (((x, _),),) = batches_module.records_in(make(), [[0]])
        return x

    assert (first_record() != first_record()).all()


@pytest.mark.parametrize("options", [{}, {"local_steps": 2}])
def test_a_submission_tells_that_it_has_a_reader(options, monkeypatch):
    Path("site_readers.py").write_text(READERS)
    Path("sample").touch()
    monkeypatch.syspath_prepend(Path.cwd())
    experiment = experiment_of(
        model="torch.nn.Linear", data="sample", reader="site_readers.Finite", **options
    )
    study = Draft(experiment.path, experiment.short, from_python=True).with_fleet({}).submission().study
    assert "reader" in study.needs
    assert "in_steps" not in str(study.config)
