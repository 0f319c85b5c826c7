"""A client without samples is named, and the others keep their names."""

from __future__ import annotations

import json
from pathlib import Path

import numpy as np
import pandas as pd
import pytest
import torch
from PIL import Image
from torch import nn
from torch.utils.data import DataLoader, TensorDataset

from roleml import federated
from roleml.library.caveats import Caveat, CaveatKind
from roleml.library.data import read
from roleml.runs.reading.reader import Reader

pytestmark = pytest.mark.extra

X = np.random.default_rng(0).normal(size=(4, 40, 3)).astype("float32")
Y = X.argmax(2)


@pytest.fixture(autouse=True)
def _folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def arrays(*empty):
    return [(X[at, :0], Y[at, :0]) if at in empty else (X[at], Y[at]) for at in range(4)]


def tables(*empty):
    return [pd.DataFrame(x, columns=list("abc")).assign(label=y) for x, y in arrays(*empty)]


def datasets(*empty):
    return [TensorDataset(torch.tensor(x), torch.tensor(y)) for x, y in arrays(*empty)]


def names_in(run):
    return list(Reader(run.folder).read().result.contributions)


def train(data, **options):
    torch.manual_seed(0)
    return federated.train(nn.Linear(3, 3), data, **{"algorithm": "ditto", "rounds": 1, **options})


@pytest.mark.first_rows(1)
@pytest.mark.parametrize("empty", [0, 2, 3])
def test_the_names_follow_the_list_and_the_weights_stay(empty):
    run = train(arrays(empty))
    without = train([each for at, each in enumerate(arrays()) if at != empty])
    names = [f"client{at + 1}" for at in range(4) if at != empty]
    assert Caveat(CaveatKind.CLIENTS_WITHOUT_SAMPLES, (f"client{empty + 1}",)) in run.caveats
    assert names_in(run) == names
    assert torch.equal(run.model.weight, without.model.weight)
    for number, name in enumerate(names, 1):
        assert torch.equal(
            run.for_client(name).model.weight, without.for_client(f"client{number}").model.weight
        )
    with pytest.raises(ValueError, match="has no model for the client"):
        run.for_client(f"client{empty + 1}")


@pytest.mark.parametrize("empty", [(0,), (1, 2)])
@pytest.mark.parametrize(
    "make",
    [
        arrays,
        tables,
        lambda *empty: [table.to_dict("records") for table in tables(*empty)],
        lambda *empty: [table if len(table) else [] for table in tables(*empty)],
        lambda *empty: [(pd.DataFrame(x), y) if len(x) else [] for x, y in arrays(*empty)],
        datasets,
        lambda *empty: list(map(DataLoader, datasets(*empty))),
        lambda *empty: lambda number: arrays(*empty)[number],
    ],
    ids=["arrays", "tables", "rows", "tables and []", "pairs and []", "datasets", "loaders", "function"],
)
def test_each_form_of_data_names_its_empty_clients(make, empty):
    parts = read(make(*empty), clients=4).parts
    assert parts.empty == [f"client{at + 1}" for at in empty]
    assert parts.names == [f"client{at + 1}" for at in range(4) if at not in empty]


@pytest.mark.parametrize("make", [arrays, tables])
def test_an_empty_list_among_named_clients_is_named(make):
    north, south, *_ = make()
    parts = read({"north": north, "east": [], "south": south}).parts
    assert (parts.names, parts.empty) == (["north", "south"], ["east"])


def test_a_file_with_only_a_header_is_named(capsys):
    Path("clinics").mkdir()
    for name, table in zip(("harbour", "lakeside", "market", "valley"), tables(1), strict=True):
        table.to_csv(f"clinics/{name}.csv", index=False)
    run = train("clinics", target="label")
    assert "lakeside (no usable rows)" in capsys.readouterr().out
    assert "no usable samples for 'lakeside'" in " ".join(str(run).split())
    assert torch.equal(run.for_client("client3").model.weight, run.for_client("market").model.weight)
    assert "no usable samples for 'lakeside'" in " ".join(str(federated.evaluate(run, "clinics")).split())


def write_clinics(*empty):
    for name, table in zip(("east", "north", "south", "west"), tables(*empty), strict=True):
        Path("clinics", name).mkdir(parents=True)
        table.to_csv(f"clinics/{name}/rows.csv", index=False)
    Path("clinics/archive").mkdir()


@pytest.mark.parametrize(
    ("empty", "owners"), [((), {1: "east", 2: "north", 4: "west"}), ((1,), {1: "east", 3: "south"})]
)
def test_a_folder_without_files_takes_no_number_but_an_empty_file_does(empty, owners):
    write_clinics(*empty)
    run = train("clinics", target="label")
    assert Caveat(CaveatKind.CLIENTS_WITHOUT_SAMPLES, ("archive", *["north"] * len(empty))) in run.caveats
    for number, name in owners.items():
        assert torch.equal(run.for_client(f"client{number}").model.weight, run.for_client(name).model.weight)


@pytest.mark.parametrize("load", [str, read])
def test_a_run_that_has_numbered_an_empty_folder_resumes_with_its_numbers(load, monkeypatch):
    write_clinics()
    options = {"checkpoint": "saved", "resume": True}
    with monkeypatch.context() as patch:
        patch.setattr("roleml.library.data.common.empty_clients.EmptyFolder", str)  # as in 1.1.0
        train(load("clinics"), **options)
    Path("clinics/archive").touch()  # this process must read the folder again
    run = train(load("clinics"), rounds=2, **options)
    assert torch.equal(run.for_client("client2").model.weight, run.for_client("east").model.weight)


def test_a_client_whose_rows_have_no_labels_is_named():
    table = pd.concat(each.assign(site=site) for site, each in zip("wxyz", tables(), strict=True))
    table["label"] = table["label"].where(table["site"] != "x")
    assert read(table, target="label", by="site").parts.empty == ["x"]
    assert not read([table[table["site"] != "x"]] * 2, target="label", by="site").parts.empty


@pytest.mark.parametrize("root", ["photos", "photos/train"])
def test_a_folder_without_images_is_named(root):
    for client in ("east", "north", "west"):
        for label in ("cat", "dog"):
            folder = Path(root, client, label)
            folder.mkdir(parents=True)
            for number in range(0 if client == "north" else 3):
                Image.new("L", (4, 4), number).save(folder / f"{number}.png")
    assert read("photos", by="folder").parts.empty == ["north"]


def test_the_groups_of_a_hierarchy_have_the_names_of_the_list():
    def grouped(last):
        groups = {"one": ["client1", 2], "two": [last]}
        return train(arrays(2), architecture={"type": "hierarchy", "options": {"aggregators": groups}})

    assert names_in(grouped("client4")) == ["client1", "client2", "client4"]
    with pytest.raises(Exception, match="no client 'client3' with samples"):
        grouped("client3")


@pytest.mark.first_rows(1)
@pytest.mark.parametrize("is_released", [False, True])
def test_a_resumed_run_keeps_its_names(is_released):
    options = {"checkpoint": "saved", "resume": True}
    first = train(arrays(2), **options)
    if is_released:
        decisions = json.loads(Path("saved/decisions.json").read_text())
        del decisions["data"]["parts"]["empty"], decisions["data"]["parts"]["numbers"]
        Path("saved/decisions.json").write_text(json.dumps(decisions))
        notes = {"format": 1, "lines": [], "classes": [], "clients": {"client3": "3"}}
        (first.folder / "notes.json").write_text(json.dumps(notes))
    run = train(arrays(2), rounds=2, **options)
    assert names_in(run)[-1] == ("3" if is_released else "client4")
    assert torch.equal(
        run.for_client("3").model.weight, train(arrays(2), rounds=2).for_client("3").model.weight
    )
