"""Streams that change during a run, and slow ones whose end a user's `fit` does not need."""

from __future__ import annotations

import itertools
import json
import queue
import sqlite3
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace

import numpy as np
import pytest
import torch
from torch import nn

from roleml import federated, simulation
from roleml.experiments.experiment import Experiment
from roleml.experiments.in_steps import with_reading_of_site
from roleml.federated.training import experiment_of
from roleml.library.data.common.options import IF_SLOW
from roleml.library.data.data import read
from roleml.library.data.in_python import stored_items
from roleml.library.floors import FLOORS, Floors, impose
from roleml.runs.settings import settings
from roleml.shared.usage import CommandError
from tests.federated.test_data_on_disk import numbered, numbers_in

pytestmark = pytest.mark.one_try("code")


@pytest.fixture(autouse=True)
def _in_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


class Log(torch.utils.data.IterableDataset):
    """A stream of the samples whose numbers are in `rows`."""

    def __init__(self, rows):
        self.rows = rows

    def __iter__(self):
        return map(numbered, self.rows)


def train(data, **options):
    return federated.train(nn.Linear(4, 2), data, **{"rounds": 2, "quiet": True, **options})


def notes_of(run):
    return (run.folder / "notes.json").read_text()


def test_each_round_trains_on_the_rows_that_a_log_has_then_except_the_held_out_ones():
    log = Log(range(50))
    epochs = []

    def fit(model, batches):
        length = len(batches)
        found = list(batches)
        assert len(found) == length
        epochs.append(sorted(numbers_in(found)))
        log.rows = range(len(log.rows) + 200)

    run = train([log], fit=fit, rounds=3)
    held_out = {row for part in ("validation", "test") for row in numbers_in([run.data.arrays(part)])}
    assert len(held_out) > 10
    assert epochs == [sorted(set(range(rows)) - held_out) for rows in (50, 250, 450)]


def test_a_client_weighs_as_much_as_its_last_epoch():
    log = Log(range(40))
    batches = read([log], test=0, validation=0).batches("train", 0)
    for rows in (40, 100, 10, 40):
        log.rows = range(rows)
        assert sorted(numbers_in(batches)) == list(range(rows))
        assert len(batches) == len(batches.dataset) == rows


@pytest.mark.parametrize("options", [{}, {"prefetch": 2}], ids=str)
def test_a_stream_that_takes_another_order_keeps_it_without_shuffle(options):
    log = Log(range(60))
    data = read([log], shuffle=False, **options)
    batches = data.batches()
    forwards = numbers_in(batches)
    log.rows = range(59, -1, -1)
    assert numbers_in(batches) == forwards[::-1]


def test_a_sliding_window_never_trains_on_held_out_rows():
    log = Log(range(100))
    data = read([log], validation=0)
    batches = data.batches()
    log.rows = range(30, 130)
    assert set(numbers_in(batches)) == set(log.rows) - set(numbers_in(data.batches("test")))


def test_simultaneous_passes_of_a_changed_stream_are_complete():
    log = Log(range(40))
    batches = read([log], test=0, validation=0, batch_size=8).batches()
    log.rows = range(80)
    for one_pass in zip(*zip(batches, batches, strict=True), strict=True):
        assert sorted(numbers_in(one_pass)) == list(range(80))


def test_a_restored_client_shuffles_a_changed_stream_as_an_undisturbed_one():
    log = Log(range(40))
    data = read([log], test=0, validation=0)
    undisturbed, restored = data.batches(), data.batches()
    log.rows = range(80)
    first = numbers_in(undisturbed)
    restored.load_state_dict(undisturbed.state_dict())
    assert numbers_in(restored) == numbers_in(undisturbed) != first


def test_a_run_on_a_growing_log_resumes_with_its_split():
    def run(rows, rounds, **options):
        log = Log(rows)

        def fit(model, batches, optimizer):
            two_batches(model, list(batches), optimizer)
            log.rows = range(len(log.rows) + 40)

        torch.manual_seed(0)
        return train([log], fit=fit, rounds=rounds, metric="loss", **options)

    whole = run(range(60), 3)
    run(range(60), 2, checkpoint="saved")
    with pytest.raises(CommandError, match="the samples or their order changed"):
        run(range(1, 141), 3, checkpoint="saved", resume=True)
    resumed = run(range(140), 3, checkpoint="saved", resume=True)
    assert resumed.result["test_loss"] == whole.result["test_loss"]
    assert torch.equal(resumed.model.weight, whole.model.weight)


def test_a_run_that_began_with_the_stored_copy_continues_with_it():
    log = Log(range(40))
    data = read([log], test=0, validation=0)
    batches = data.batches()
    batches.load_state_dict({"index_sampler": batches.state_dict()["index_sampler"]})  # as 1.0.0 saves it
    restored = data.batches()
    restored.load_state_dict(batches.state_dict())
    log.rows = range(80)
    assert len(numbers_in(batches)) == len(numbers_in(restored)) == 40


def test_a_stream_that_has_become_empty_is_replaced_with_a_warning(caplog):
    log = Log(range(40))
    batches = read([log], test=0, validation=0).batches()
    log.rows = ()
    assert len(numbers_in(batches)) == 40
    assert "has no items any more" in caplog.text


class Query(torch.utils.data.IterableDataset):
    def __init__(self, connection):
        self.connection = connection

    def __iter__(self):
        return (numbered(row) for (row,) in self.connection.execute("SELECT number FROM rows"))


def test_a_database_that_other_threads_cannot_read_trains_from_its_stored_copy(caplog):
    with closing(sqlite3.connect(":memory:")) as connection:
        connection.execute("CREATE TABLE rows (number)")
        connection.executemany("INSERT INTO rows VALUES (?)", zip(range(60)))
        torch.manual_seed(0)
        run = train([Query(connection), Query(connection)], rounds=3)
    assert list(run.contributions.values()) == [3, 3]
    assert "(ProgrammingError), so the training uses the copy that was stored" in caplog.text
    torch.manual_seed(0)
    assert torch.equal(run.model.weight, train([Log(range(60)), Log(range(60))], rounds=3).model.weight)


class CountedLog(Log):
    readings = 0

    def __iter__(self):
        self.readings += 1
        return super().__iter__()


def test_an_option_keeps_the_stored_copy_and_the_weights():
    found = []
    for reread in (None, True, False):
        log = CountedLog(range(60))
        torch.manual_seed(0)
        found.append((train([log], reread_streams=reread).model.weight.tolist(), log.readings))
    assert found == [(found[0][0], readings) for readings in (4, 4, 2)]


@pytest.mark.parametrize(
    ("data", "options", "text"),
    [([Log(range(60))], {"local_steps": 2}, "has no stored copy"), ("digits", {}, "the data have no stream")],
)
def test_the_option_is_rejected_without_a_stored_copy(data, options, text):
    with pytest.raises(ValueError, match=text):
        train(data, reread_streams=False, **options)


@pytest.mark.parametrize(("reread", "has_note"), [(None, True), (False, False)])
def test_a_note_names_the_option_if_rereading_takes_most_of_the_time(reread, has_note, monkeypatch, capsys):
    hours = itertools.count(step=3600)
    clock = SimpleNamespace(perf_counter=lambda: next(hours))
    monkeypatch.setattr("roleml.library.data.batching.stream_batches.time", clock)
    train([Log(range(60))], quiet=False, reread_streams=reread)
    assert ("reread_streams=False" in capsys.readouterr().out) == has_note


def failing_after(rows):
    yield from rows
    raise KeyError("closed")


def test_a_failed_reading_only_counts_after_a_change():
    log = Log(range(40))
    batches = read([log], test=0, validation=0).batches()
    log.rows = failing_after(range(20))
    assert sorted(numbers_in(batches)) == list(range(40))
    log.rows = failing_after(range(50))
    with pytest.raises(KeyError, match="closed"):
        numbers_in(batches)


@pytest.mark.parametrize(("has_several_ranks", "rows"), [(False, 80), (True, 40)])
def test_only_several_ranks_of_a_script_keep_the_stored_copy(has_several_ranks, rows, caplog):
    def divider(draw):
        return draw()

    divider.has_several_ranks = has_several_ranks
    log = Log(range(40))
    batches = read([log], test=0, validation=0).batches()
    batches.divider = divider
    log.rows = range(80)
    assert len(numbers_in(batches)) == rows
    assert ("the ranks of a script" in caplog.text) == has_several_ranks


@pytest.mark.parametrize(
    ("make_rows", "options", "note"),
    [
        (iter, {}, "can be read only once"),
        (list, {"epsilon": 8, "of": "records"}, "record-level DP needs fixed records"),
    ],
)
def test_a_note_says_why_the_stored_copy_is_used(make_rows, options, note):
    assert note in notes_of(train([Log(make_rows(range(60)))], **options))
    assert "stored" not in notes_of(train([Log(range(60))], rounds=1))


def test_a_site_with_min_count_keeps_the_rows_that_it_has_counted(caplog, monkeypatch, tmp_path):
    monkeypatch.setenv(FLOORS, "")
    impose(Floors(active=True, min_count=5), tmp_path / "floors.json")
    log = Log(range(60))
    batches = read([log], test=0, validation=0).batches()
    log.rows = range(90)
    assert len(numbers_in(batches)) == 60
    assert "'min_count' needs fixed rows" in caplog.text


@pytest.fixture
def clock(monkeypatch):
    """The time that the search for a stream's end sees. It only passes while a `Sensor` measures."""
    clock = SimpleNamespace(now_s=0.0, step_s=0.1, readings=0)
    monkeypatch.setattr(stored_items, "time", SimpleNamespace(monotonic=lambda: clock.now_s))
    return clock


class Sensor(torch.utils.data.IterableDataset):
    def __init__(self, clock, length=None):
        self.clock = clock
        self.length = length

    def __iter__(self):
        for row in itertools.islice(itertools.count(), self.length):
            self.clock.now_s += self.clock.step_s
            self.clock.readings += 1
            assert self.clock.readings < 5000
            yield torch.tensor([np.sin(row), row % 2, 0.0, 1.0], dtype=torch.float32), row % 2


class SizedSensor(Sensor):
    def __len__(self):
        return self.length


def two_batches(model, batches, optimizer):
    for x, y in itertools.islice(batches, 2):
        optimizer.zero_grad()
        nn.functional.cross_entropy(model(x), y).backward()
        optimizer.step()


def weights(data, **options):
    torch.manual_seed(0)
    return train(data, fit=two_batches, **options).model.weight.tolist()


@pytest.mark.parametrize("wrap", [list, read])
def test_a_slow_endless_stream_is_read_in_steps_with_a_warning(wrap, clock, caplog):
    found = weights(wrap([Sensor(clock), Sensor(clock)]))
    assert clock.readings < 1200
    assert "has not ended within 10 s" in caplog.text
    caplog.clear()
    assert found == weights(read([Sensor(clock), Sensor(clock)], in_steps=True))
    assert "has not ended" not in caplog.text


@pytest.mark.parametrize(
    ("kind", "step_s", "options"),
    [(Sensor, 0.01, None), (SizedSensor, 1, None), (Sensor, 1, {"in_steps": False})],
    ids=["ends in time", "has a length", "chosen"],
)
def test_other_streams_are_stored(kind, step_s, options, clock):
    clock.step_s = step_s
    streams = [kind(clock, 300)]
    found = weights(streams if options is None else read(streams, **options))
    assert found == weights([tuple(torch.utils.data.default_collate(list(Sensor(clock, 300))))])


def test_a_quick_stream_is_stored_however_long_it_takes(clock, monkeypatch):
    monkeypatch.setattr(stored_items, "SLOW_AFTER_S", 0.01)
    clock.step_s = 1e-4
    assert not read([Sensor(clock, 300)], in_steps=IF_SLOW).source.is_streamed


@pytest.mark.parametrize("steps_s", [(1, 0), (0, 1)], ids=["slow at first", "quick at first"])
def test_a_resumed_run_keeps_its_reading_if_the_speed_changes(steps_s, clock):
    clock.step_s = steps_s[0]
    whole = weights([Sensor(clock, 300)])
    weights([Sensor(clock, 300)], rounds=1, checkpoint="saved")
    assert ("in_steps" in json.loads(Path("saved/decisions.json").read_text())["data"]) == bool(steps_s[0])
    clock.step_s = steps_s[1]
    assert weights([Sensor(clock, 300)], checkpoint="saved", resume=True) == whole


class Download(torch.utils.data.IterableDataset):
    """A slow stream whose `rows` can be read only once."""

    def __init__(self, clock, rows):
        self.clock = clock
        self.rows = iter(rows)

    def __iter__(self):
        for row in self.take():
            self.clock.now_s += self.clock.step_s
            yield numbered(row)

    def take(self):
        return self.rows


class ChunkedDownload(Download):
    def take(self):
        while chunk := list(itertools.islice(self.rows, 7)):
            yield from chunk


class QueuedDownload(Download):
    def __init__(self, clock, rows):
        self.clock = clock
        self.queue = queue.SimpleQueue()
        for row in rows:
            self.queue.put(row)

    def take(self):
        while not self.queue.empty():
            yield self.queue.get()


class GuardedDownload(Log):
    """A slow stream that refuses a second reading."""

    def __init__(self, clock, rows):
        self.clock = clock
        self.rows = rows

    def __iter__(self):
        rows = vars(self).pop("rows")
        return iter(Download(self.clock, rows))


class PositionedDownload(Download):
    def __init__(self, clock, rows):
        self.clock = clock
        self.rows = list(rows)

    def take(self):
        while self.rows:
            yield self.rows.pop(0)


def epochs_of(streams, batch_count=None, **options):
    """Train with `fit`, and return the rows of each epoch, and the run."""
    epochs = []

    def fit(model, batches):
        epochs.append(numbers_in(itertools.islice(batches, batch_count)))

    return epochs, train(streams, fit=fit, **{"test": 0, "validation": 0, **options})


@pytest.mark.parametrize("kind", [Download, ChunkedDownload, QueuedDownload, GuardedDownload])
def test_a_slow_stream_with_one_reading_and_its_neighbours_lose_no_item(kind, clock):
    rows = [range(50), range(1000, 1600), range(2000, 2600)]  # the first one ends before it counts as slow
    epochs, _ = epochs_of([kind(clock, each) for each in rows])
    assert sorted(map(sorted, epochs)) == sorted(map(list, rows * 2))


def test_a_stream_that_hides_its_position_gives_all_items_after_its_end(clock):
    epochs, _ = epochs_of([PositionedDownload(clock, range(600))], rounds=3)
    assert epochs[1:] == [list(range(600))] * 2


def test_an_endless_stream_with_one_reading_continues_without_a_gap_or_held_out_rows(clock):
    epochs, run = epochs_of([Download(clock, itertools.count())], 2, rounds=6, test=0.2)
    held_out = numbers_in([run.data.arrays("test")])
    assert len(held_out) > 40
    assert list(itertools.chain(*epochs)) == [row for row in range(600) if row not in held_out][: 6 * 64]


def test_a_full_recording_is_erased_without_a_gap(clock, monkeypatch):
    monkeypatch.setattr("roleml.library.data.in_python.recorded_streams.MOST_SIZED_ITEMS", 300)
    epochs, _ = epochs_of([Download(clock, itertools.count())], 10, rounds=3)
    assert list(itertools.chain(*epochs)) == list(range(960))


class Reshuffled(Sensor):
    def __iter__(self):
        self.epoch = getattr(self, "epoch", 0) + 1
        yield from Download(self.clock, np.random.default_rng(self.epoch).permutation(300).tolist())


def test_a_slow_stream_that_reshuffles_gives_each_epoch_its_own_reading(clock):
    epochs, _ = epochs_of([Reshuffled(clock)], rounds=3)
    assert epochs == [np.random.default_rng(epoch).permutation(300).tolist() for epoch in (3, 4, 5)]


def handwritten(clock):
    generated = experiment_of(model=nn.Linear(4, 2), data=[Sensor(clock)], fit=two_batches, rounds=1)
    for setting in list(settings(generated.config)):
        if isinstance(setting.value, dict):
            setting.value.pop("in_steps", None)
    return Experiment(generated.path, generated.config)


def test_handwritten_roles_with_fit_stop_reading_ahead_too(clock):
    simulation.run(handwritten(clock))
    assert clock.readings < 2000


@pytest.mark.parametrize("in_steps", [None, False, True])
def test_a_site_decides_only_before_its_first_checkpoint(in_steps, clock):
    saved = {}
    if in_steps is not None:
        state = read([Log(range(40))], in_steps=in_steps, shuffle=False).batches().state_dict()
        saved = {"trainer": {"elements": {"dataset": {"object": state}}}}
    config = with_reading_of_site(handwritten(clock).config, saved)
    rules = {each.value for each in settings(config) if each.names[-1] == "in_steps"}
    assert rules == {None: {IF_SLOW}, False: set(), True: {True}}[in_steps]
