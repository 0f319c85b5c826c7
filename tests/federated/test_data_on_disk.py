"""Datasets that read files: workers, scans, large targets and streams."""

from __future__ import annotations

import itertools
import multiprocessing
import os
import random
import subprocess
import sys
import threading
import tracemalloc
from collections import Counter

import numpy as np
import psutil
import pytest
import torch
from torch import nn
from torch.utils.data import DataLoader, Dataset, IterableDataset, get_worker_info

from roleml import federated
from roleml.library.data.baseline import baseline_of
from roleml.library.data.common import progress
from roleml.library.data.compat import released_test_checksum
from roleml.library.data.data import Data, read
from roleml.library.data.reader_choice import open_source
from roleml.library.floors import FLOORS, LOADER_WORKERS
from roleml.shared.named import as_named

pytestmark = [
    pytest.mark.one_try("code"),
    pytest.mark.filterwarnings("ignore:This DataLoader will create", "ignore:.*use of fork"),
]


@pytest.fixture(autouse=True)
def _in_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


class Made(Dataset):
    def __init__(self, size, make):
        self.size = size
        self.make = make
        self.reads = Counter()

    def __len__(self):
        return self.size

    def __getitem__(self, index):
        self.reads[index] += 1
        return self.make(index)


class Stream(IterableDataset):
    def __init__(self, numbers):
        self.numbers = numbers

    def __iter__(self):
        return map(numbered, self.numbers())


def noise(seed, *shape):
    return torch.rand(shape, generator=torch.Generator().manual_seed(seed))


def plain(index):
    return noise(index, 4), index % 2


def numbered(index):
    return torch.tensor([index / 1024, 1, index % 2, 0]), index % 2


def numbers_in(batches):
    return [int(value * 1024) for x, _ in batches for value in x[:, 0]]


def augmented(index):
    return noise(index, 4) + torch.rand(4) + random.random() + np.random.random(), index % 2


def net(dropout=0.3):
    torch.manual_seed(0)
    return nn.Sequential(nn.Dropout(dropout), nn.Linear(4, 2))


def weights(data, model=None, **options):
    run = federated.train(model or net(), data, **{"rounds": 2, "validation": 0, "quiet": True, **options})
    return nn.utils.parameters_to_vector(run.model.parameters()).tolist()


def children():
    return set(multiprocessing.active_children())


@pytest.mark.long
def test_workers_leave_the_weights_of_items_that_are_not_random():
    alone, with_workers = (weights(DataLoader(Made(40, plain), num_workers=n), clients=2) for n in (0, 2))
    assert with_workers == alone


def test_random_items_depend_neither_on_the_number_of_workers_nor_on_a_resume(monkeypatch):
    options = {"clients": 2, "batch_size": 4, "loader_workers": 2}
    expected = weights(Made(40, augmented), **options)
    monkeypatch.setenv(LOADER_WORKERS, "0")
    weights(Made(40, augmented), **options, rounds=1, checkpoint="saved")
    assert weights(Made(40, augmented), **options, checkpoint="saved", resume=True) == expected


def test_a_run_that_began_without_its_loaders_workers_continues_without_them():
    serial, parallel = (DataLoader(Made(40, augmented), num_workers=n) for n in (0, 1))
    weights(serial, clients=2, rounds=1, checkpoint="saved")  # as 8cd27e4 ran and stored both loaders
    assert weights(parallel, clients=2, checkpoint="saved", resume=True) == weights(serial, clients=2)


@pytest.mark.long
def test_random_items_differ_by_batch_pass_client_and_seed_but_not_in_tests():
    dataset = Made(20, lambda index: (torch.rand(1), index % 2))
    drawn = []
    for seed in (0, 1):
        data = read(dataset, clients=2, loader_workers=1, batch_size=2, shuffle=False, seed=seed)
        for batches in (data.batches("train", 0), data.batches("train", 1)):
            drawn += [value for _ in range(2) for x, _ in batches for value in x.ravel()]
    assert len(set(drawn)) == len(drawn) == 4 * data.size("train")
    test = data.batches("test")
    assert numbers_in(test) == numbers_in(test)


def test_a_transform_with_its_own_generator_is_seeded_for_each_batch():
    class Transform:
        generator = np.random.RandomState(0)

        def set_random_state(self, seed):
            self.generator = np.random.RandomState(seed)

        def __call__(self, index):
            return self.generator.rand(1), index % 2

    one, two = (read(Made(12, Transform()), loader_workers=n, batch_size=2).batches() for n in (1, 2))
    first = numbers_in(one)
    assert first == numbers_in(two)
    assert sorted(first) != sorted(numbers_in(one))


@pytest.mark.parametrize("options", [{}, {"epsilon": 1, "of": "records"}], ids=["plain", "records"])
def test_only_workers_read_and_worker_init_fn_prepares_the_dataset(options):
    def open_files(_):
        get_worker_info().dataset.make = plain

    dataset = Made(40, None)
    weights(DataLoader(dataset, num_workers=1, worker_init_fn=open_files), clients=2, rounds=1, **options)
    assert not dataset.reads


@pytest.mark.long
def test_workers_read_side_by_side_and_end_with_their_pass():
    before = children()
    dataset = Made(40, lambda index: (np.array([os.getpid()]), index % 2))
    batches = read(dataset, loader_workers=2, batch_size=4).batches()
    assert len({x[0, 0] for x, _ in batches} - {os.getpid()}) == 2
    for _ in batches:
        assert len(children() - before) == 2
        break
    assert children() <= before


def test_an_error_in_a_worker_has_the_type_text_and_notes_of_any_other():
    before = children()
    errors = []
    for workers in (0, 2):
        with pytest.raises(KeyError) as raised:
            read(Made(40, lambda index: {}["Smith"] if index == 20 else plain(index)), loader_workers=workers)
        errors.append((raised.value.args, raised.value.__notes__))
    assert errors[0] == errors[1]
    assert "in <lambda>" in str(raised.value.__cause__)
    assert children() <= before


SCRIPT = """
import multiprocessing, os, sys, numpy, torch
from roleml.library.data.data import read

class Items(torch.utils.data.Dataset):
    def __len__(self):
        return 400
    def __getitem__(self, index):
        return numpy.full(2000, os.getpid()), index % 2

for method in ("spawn", "fork"):
    loader = torch.utils.data.DataLoader(Items(), num_workers=1, multiprocessing_context=method)
    batches = iter(read(loader, batch_size=4).batches())
    print(next(batches)[0][0, 0], flush=True)
sys.stdin.read()
"""


@pytest.mark.long
@pytest.mark.cold_starts
def test_a_script_without_a_main_guard_spawns_nothing_and_no_worker_outlives_a_kill(tmp_path):
    (tmp_path / "script.py").write_text(SCRIPT)
    pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
    with subprocess.Popen([sys.executable, "script.py"], text=True, **pipes) as script:
        assert int(script.stdout.readline()) == script.pid
        assert psutil.Process(int(script.stdout.readline())).ppid() == script.pid
        script.kill()
        _, errors = script.communicate(timeout=30)  # the worker has the pipes, too
    assert "read without worker processes, because each would run the script again" in errors


@pytest.mark.slow
def test_a_script_with_a_main_guard_spawns_its_workers(tmp_path):
    script = SCRIPT.replace('for method in ("spawn", "fork"):', 'if __name__ == "__main__":')
    script = script.replace("=method", '="spawn"').replace("return 400", "return 16")
    (tmp_path / "script.py").write_text(script.replace("sys.stdin.read()", "    print(os.getpid())"))
    worker, parent = subprocess.check_output([sys.executable, "script.py"]).split()
    assert worker != parent


@pytest.mark.long
def test_many_clients_have_few_workers_at_a_time():
    before = children()
    counts = []

    def fit(model, batches):
        counts.extend(len(children() - before) for _ in batches)

    def slow(index):
        threading.Event().wait(0.01)
        return plain(index)

    weights(Made(120, slow), net(0), fit=fit, clients=40, loader_workers=1, test=0, rounds=1, classes=[0, 1])
    assert len(counts) == 40
    assert 0 < max(counts) <= max(4, 2 * os.cpu_count())


def test_a_folder_of_images_gives_the_same_batches_with_workers(tmp_path):
    from PIL import Image

    for number in range(12):
        (tmp_path / "ab"[number % 2]).mkdir(exist_ok=True)
        Image.new("RGB", (8, 8), (number * 20, 0, 0)).save(f"{'ab'[number % 2]}/{number}.png")
    (tmp_path / "a/broken.png").write_text("broken")
    alone, with_workers = (read(tmp_path, loader_workers=n, keep=False, normalize=True) for n in (None, 2))
    np.testing.assert_equal(list(with_workers.batches()), list(alone.batches()))
    assert with_workers.warnings == alone.warnings != []


@pytest.mark.long
def test_loader_workers_are_refused_for_arrays_but_their_model_predicts_and_tests_arrays():
    pair = noise(0, 20, 4), torch.arange(20) % 2
    with pytest.raises(ValueError, match="'loader_workers' is for"):
        read(pair, loader_workers=2)
    run = federated.train(net(), Made(20, plain), loader_workers=1, clients=2, rounds=1, quiet=True)
    assert len(run.predict(pair[0])) == 20
    assert federated.evaluate(run, pair, quiet=True).result


def scan(width, channels=1):
    image = noise(width, channels, 40, width)
    return {"image": image, "label": (image[0] > 0.5).long()}


@pytest.mark.parametrize("raw", [True, None])
def test_whole_scans_keep_the_batch_size_of_their_loader(raw):
    patches = DataLoader([scan(8)] * 16, batch_size=4)
    scans = DataLoader([scan(width) for width in range(12, 16)], batch_size=1)
    run = federated.train(nn.Conv2d(1, 2, 1), patches, test=scans, raw=raw, clients=2, rounds=1, quiet=True)
    hits = [(run.model(each["image"]).argmax(1) == each["label"]).ravel() for each in scans]
    assert run.result["test_accuracy"] == pytest.approx(torch.cat(hits).float().mean().item(), abs=0.01)


@pytest.mark.parametrize("height", [4, 4096])
def test_float_masks_of_different_shapes_are_classes_if_the_task_says_so(height):
    masks = [torch.arange(float(width)).repeat(height, 1) for width in (2, 3)]
    data = read(DataLoader([(mask, mask) for mask in masks]), task="classification", test=0, validation=0)
    assert data.targets.class_counts(data.indices(), 3).tolist() == [2 * height, 2 * height, height]


def test_a_test_part_that_does_not_fit_fails_before_the_first_round(tmp_path):
    patches = DataLoader([scan(8)] * 16, batch_size=4)
    with pytest.raises(Exception, match="first batch of the test set"):
        weights(patches, nn.Conv2d(1, 2, 1), test=DataLoader([scan(9, channels=3)]), clients=2)
    assert not list(tmp_path.rglob("run.json"))


@pytest.mark.parametrize(
    ("make", "options", "scans"),
    [
        (plain, {}, 1),
        (plain, {"classes": [0, 1]}, 0),
        (plain, {"classes": [0, 1], "alpha": 10}, 1),
        (lambda index: (*plain(index), index), {}, 1),
        (lambda index: dict(zip(("signal", "kind"), plain(index), strict=True)), {}, 1),
        (lambda index: (noise(index, 4), index % 3), {"loss": nn.CrossEntropyLoss(ignore_index=2)}, 1),
    ],
)
@pytest.mark.first_rows(3)
def test_items_are_scanned_once_and_only_if_needed(make, options, scans):
    dataset = Made(100, make)
    weights(dataset, rounds=1, test=0, **options)
    assert dataset.reads[70] == scans + 1


def test_data_without_a_scan_have_their_true_labels_and_no_baseline():
    data = read(Made(10, plain), classes=[1, 0], test=Made(4, plain), validation=0)
    assert data.share().y.tolist() == data.arrays()[1].tolist() == [1, 0] * 5
    assert baseline_of(data, "test") is None
    assert not data.warnings


def test_a_scan_reports_its_progress(monkeypatch, caplog):
    monkeypatch.setattr(progress, "_INTERVAL_S", 0)
    with caplog.at_level("INFO", "roleml.data.progress"):
        read(Made(40, plain))
    assert "16 of 40 items" in caplog.text


def classes_of(index):
    return (noise(index, 64, 64) ** 2 * (2 + index % 3)).long()


@pytest.mark.parametrize(
    ("target", "options"),
    [
        (classes_of, {}),
        (lambda index: (classes_of(index) * 85).byte(), {"ignore_index": 255}),
        (lambda index: classes_of(index)[None] / 4, {"task": "classification"}),
        (lambda index: classes_of(index) > 2, {}),
        (lambda index: (noise(index, 2, 64, 64) < index % 3 / 8).float(), {"task": "multilabel"}),
        (lambda index: noise(index, 1, 64, 64), {}),
    ],
)
def test_counts_give_the_decisions_and_batches_of_whole_targets(target, options):
    x = noise(0, 60, 4)
    y = torch.stack([target(index) for index in range(60)])
    whole, counted = (
        read(each, clients=2, alpha=1, **options) for each in ((x, y), Made(60, lambda at: (x[at], y[at])))
    )
    assert counted.targets.y.size < y.numel() / 50
    assert counted.schema == whole.schema
    assert counted.parts.to_dict() == whole.parts.to_dict()
    np.testing.assert_equal(list(counted.batches("train", 1)), list(whole.batches("train", 1)))
    np.testing.assert_equal(counted.share("test").y, whole.share("test").y)
    ((name, score),) = baseline_of(counted, "test").scores.items()
    assert score == pytest.approx(baseline_of(whole, "test").scores[name], rel=0.02)


def peak_bytes(work):
    tracemalloc.start()
    try:
        work()
        return tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()


def test_masks_and_memory_maps_are_not_copied_into_memory(tmp_path):
    masks = Made(100, lambda index: (np.zeros(4), np.eye(200, dtype=int)))
    assert peak_bytes(lambda: read(masks, clients=2).batches("train", 0)) < 100 * 200 * 200 * 8 / 10
    x = np.memmap(tmp_path / "x", np.float32, "w+", shape=(100, 100_000))
    assert peak_bytes(lambda: as_named(x)) < x.nbytes / 10


def test_the_folder_of_a_denoiser_does_not_grow_with_the_pixels(tmp_path):
    weights(Made(10, lambda index: (noise(index, 3, 64, 64),) * 2), nn.Conv2d(3, 3, 1), clients=2, rounds=1)
    assert max(file.stat().st_size for file in tmp_path.rglob("*.json")) < 3 * 64 * 64


def test_an_attribute_called_shape_changes_nothing():
    shaped = Made(20, plain)
    shaped.shape = (4,)
    assert weights([shaped, shaped]) == weights([Made(20, plain)] * 2)
    assert weights(shaped, clients=2) == weights(Made(20, plain), clients=2)


@pytest.mark.parametrize("options", [{}, {"local_steps": 7}, {"raw": True}])
def test_streams_train_like_datasets_in_the_same_order(options):
    sizes = (320, 320) if "local_steps" in options else (321, 50)
    streams = [Stream(lambda size=size: range(size)) for size in sizes]
    datasets = [Made(size, numbered) for size in sizes]
    assert weights(streams, test=0, shuffle=False, **options) == weights(
        datasets, test=0, shuffle=False, **options
    )


def test_an_endless_stream_goes_on_after_a_resume():
    streams = [Stream(lambda: (random.randrange(1000) for _ in itertools.count()))] * 2
    options = {"local_steps": 3}
    weights(streams, **options, rounds=1, checkpoint="saved")
    assert weights(streams, **options, checkpoint="saved", resume=True) == weights(streams, **options)


@pytest.mark.parametrize(
    "numbers",
    [lambda: range(300), lambda: itertools.cycle(range(300)), lambda: random.sample(range(300), 300)],
)
def test_a_stream_is_trained_on_except_for_its_held_out_items(numbers):
    data = read([Stream(numbers)], validation=0, in_steps=True)
    trained = set(numbers_in(data.batches("train", 0).next_batches(30)))
    tested = set(numbers_in(data.batches("test", 0)))
    assert len(tested) > 40
    assert trained == set(range(300)) - tested


def shuffled_stream_batches(seed=0, client=0):
    """Return the batches of a stream that shuffles itself, with five batches in a pass."""
    streams = [Stream(lambda: random.sample(range(40), 40)) for _ in range(2)]
    return read(streams, test=0, validation=0, batch_size=8, seed=seed, shuffle=False).batches(
        "train", client
    )


@pytest.mark.parametrize("one_pass", [iter, lambda batches: batches.next_batches(5)], ids=["epochs", "steps"])
@pytest.mark.check
def test_a_shuffled_stream_has_its_own_order_for_each_pass_client_and_seed(one_pass):
    def read_orders():
        orders = []
        for seed, client in itertools.product((0, 1), repeat=2):
            batches = shuffled_stream_batches(seed, client)
            orders += [tuple(numbers_in(one_pass(batches))) for _ in range(3)]
        return orders

    orders = read_orders()
    assert len(set(orders)) == 12
    assert all(sorted(order) == list(range(40)) for order in orders)
    assert read_orders() == orders


@pytest.mark.parametrize("done", [3, 5, 12])
def test_a_shuffled_stream_continues_in_the_order_of_its_stored_pass(done):
    first, resumed, whole = (shuffled_stream_batches() for _ in range(3))
    numbers = numbers_in(first.next_batches(done))
    resumed.load_state_dict(first.state_dict())
    assert len(resumed) == len(numbers)
    numbers += numbers_in(resumed.next_batches(20 - done))
    assert numbers == numbers_in(whole.next_batches(20))


def test_each_batch_of_a_stream_has_new_random_numbers():
    stream = Stream(lambda: (random.randrange(1000) for _ in range(80)))
    batches = read([stream], test=0, validation=0, batch_size=8).batches("train", 0)
    assert len({tuple(numbers_in([batch])) for batch in batches.next_batches(20)}) == 20


class Sized(Stream):
    def __len__(self):
        return len(self.numbers())


def test_the_scan_of_a_stream_finds_a_class_with_one_item():
    assert read([Sized(lambda: [0] * 5000 + [1])], in_steps=True).schema.classes == ["0", "1"]


@pytest.mark.parametrize("kind", [Stream, Sized])
def test_a_sorted_stream_has_all_classes_in_each_part(kind):
    data = read([kind(lambda: [*range(0, 600, 2), *range(1, 600, 2)])], validation=0, in_steps=True)
    trained, tested = (numbers_in(data.batches(part, 0)) for part in ("train", "test"))
    assert sorted(trained + tested) == list(range(600))
    assert {number % 2 for number in tested} == {0, 1}


def test_a_test_of_all_samples_reads_a_stream_to_its_end():
    assert numbers_in(read([Stream(lambda: range(300))]).batches("all", 0)) == list(range(300))


def test_streams_of_hugging_face_are_streamed():
    import datasets

    rows = [{"x": x.tolist(), "label": y} for x, y in map(numbered, range(300))]
    stream = datasets.Dataset.from_list(rows).to_iterable_dataset()
    data = read([stream, stream.take(40)], test=stream.take(7), validation=0, shuffle=False)
    assert numbers_in(data.batches("train", 0)) == list(range(300))
    assert numbers_in(data.batches("test")) == list(range(7))


@pytest.mark.parametrize("wrap", [lambda stream: stream, lambda stream: DataLoader(stream, 7)])
def test_streams_without_a_length_can_be_divided_or_mixed_with_arrays(wrap):
    first, second = wrap(Stream(lambda: range(300))), wrap(Stream(lambda: range(300, 400)))
    divided = read([first, second], by=False, alpha=1, clients=3, test=0, validation=0)
    shares = [numbers_in(divided.batches("train", client)) for client in range(3)]
    assert sorted(itertools.chain(*shares)) == list(range(400))
    arrays = tuple(map(np.array, zip(*map(numbered, range(300)), strict=True)))
    mixed = read([arrays, second], test=0, validation=0)
    assert sorted(numbers_in(mixed.batches("train", 1))) == list(range(300, 400))


def test_streams_are_refused_where_a_rule_cannot_hold(tmp_path, monkeypatch):
    streams = [Stream(itertools.count)] * 2
    with pytest.raises(Exception, match="a stream has its own order"):
        weights(streams, epsilon=8, of="records", local_steps=2)
    monkeypatch.setattr("roleml.library.data.in_python.streams._MOST_DIVIDED_ITEMS", 1000)
    with pytest.raises(ValueError, match="seems endless cannot be divided"):
        read(streams, alpha=1, clients=2)
    (tmp_path / "floors.json").write_text('{"active": true, "min_count": 5, "least_rows": 5}')
    monkeypatch.setenv(FLOORS, str(tmp_path / "floors.json"))
    monkeypatch.setattr("roleml.library.data.in_python.stored_items.MOST_ITEMS", 1000)
    with pytest.raises(ValueError, match="'min_count' cannot count"):
        read(streams)
    for kind in (Sized, Stream):
        counted = read([kind(lambda: [*range(0, 600, 2), 1])], validation=0, test=0)
        assert sorted(numbers_in(counted.batches("train", 0))) == list(range(0, 600, 2))


@pytest.mark.parametrize("options", [{}, {"loader_workers": 1}, {"epsilon": 1, "of": "records"}])
def test_items_that_are_none_are_skipped_without_a_scan(options):
    present = [0, 2, 3, *range(8, 24)]
    dataset = Made(24, lambda index: numbered(index) if index in present else None)
    reading = {"classes": [0, 1], "test": dataset, "validation": 0, "batch_size": 4, "clients": 2}
    assert sorted(numbers_in(read(dataset, **reading).batches())) == present
    run = federated.train(net(0), dataset, **reading, **options, rounds=1, quiet=True)
    x, y = torch.utils.data.default_collate(list(map(numbered, present)))
    assert run.result["loss"] == pytest.approx(nn.functional.cross_entropy(run.model(x), y).item())


def test_a_module_with_flat_outputs_learns_a_large_target_standardised():
    learnt = []
    for shape in ((64, 64), (4096,)):
        dataset = Made(8, lambda index, shape=shape: (noise(index, 4), 500 + noise(index, *shape)))
        torch.manual_seed(0)
        learnt.append(weights(dataset, nn.Linear(4, 4096), clients=2, test=0, rounds=1))
    np.testing.assert_allclose(*learnt, atol=1e-6)


@pytest.mark.parametrize(
    ("make", "options"),
    [
        (plain, {"classes": [0, 1]}),
        (lambda index: scan(8), {}),
        (lambda index: scan(8 + index), {"raw": True}),
    ],
)
def test_the_test_part_of_a_model_that_had_whole_labels_is_recognised(make, options):
    dataset = Made(6, make)
    data = read(dataset, test=Made(5, make), validation=0, **options)
    whole = Data("whole", open_source(dataset, data.options, loads_as_released=True), data.options)
    assert released_test_checksum(data) == whole.test_checksum != data.test_checksum


@pytest.mark.parametrize("steps", [3, None])
@pytest.mark.first_rows(1)
def test_a_refused_resume_names_local_steps_as_the_user_writes_it(steps):
    weights(Made(8, plain), clients=2, local_steps=2, rounds=1, checkpoint="saved")
    with pytest.raises(Exception, match=r"\blocal_steps( was|:) 2"):
        weights(Made(8, plain), clients=2, local_steps=steps, checkpoint="saved", resume=True)
