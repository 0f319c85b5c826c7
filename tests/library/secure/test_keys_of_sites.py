"""Secure sums with keys that are named after sites, and a hub that lies about the site of each actor."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path

import numpy as np
import pytest

from roleml.library.secure.client import ClientSide
from roleml.library.secure.graph import COMPLETE_UP_TO, Graph
from roleml.library.secure.identity import read_identity, read_public, write_keys, write_public
from roleml.library.secure.messages import ForgeryError
from roleml.library.secure.server import ServerSide
from roleml.library.secure.vector import fields_of
from tests.library.secure.sums import Sum

A, B, C = (f"client{number}" for number in range(3))
HONEST = {A: "north", B: "south", C: "west"}


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    """The folder with the keys that all sites have accepted."""
    write_keys(tmp_path / "keys", ["north", "south", "west"])
    return tmp_path / "keys"


def tell(each: Sum, actor: str, folder: Path, hosts: Mapping[str, str] | None) -> None:
    """Replace a client of a sum by one that has the keys in a folder, and believes in these `hosts`."""
    name = f"{actor}/trainer"
    identity = read_identity(folder, actor, hosts)
    each.clients[name] = ClientSide(name, fields_of(each.values[name]), 64, 2, identity)
    each.receipts[name] = each.clients[name].receipt


def placed(folder: Path, hosts: Mapping[str, str]) -> Sum:
    each = Sum(len(hosts))
    for actor in hosts:
        tell(each, actor, folder, hosts)
    return each


def assert_exact(each: Sum) -> None:
    assert np.array_equal(each.run()["counts"], sum(values["counts"] for values in each.values.values()))


def show_one_key_twice(folder: Path, name: str, copy: str) -> None:
    public = read_public(folder)
    write_public(folder, public | {copy: public[name]})
    (folder / f"{copy}.key").write_bytes((folder / f"{name}.key").read_bytes())


def test_actors_sign_with_the_keys_of_their_sites(folder: Path) -> None:
    assert_exact(placed(folder, HONEST))


def test_the_site_of_an_actor_counts_and_not_the_site_of_its_name(folder: Path) -> None:
    write_keys(folder, [A, B])
    each = placed(folder, {A: B, B: A, C: "west"})
    assert_exact(each)
    keys = each.receipts[f"{A}/trainer"].keys
    read_identity(folder, "west").verify(B, keys.signature, keys.statement(f"{A}/trainer"), "its keys")


def test_a_site_that_is_named_twice_counts_once(folder: Path) -> None:
    each = placed(folder, HONEST | {C: "south"})
    with pytest.raises(ForgeryError, match=f"{C}/trainer is a second client with the key of south"):
        each.run()
    assert not each.answers["share"]


def test_a_key_that_two_sites_show_counts_once(folder: Path) -> None:
    show_one_key_twice(folder, "south", "west")
    with pytest.raises(ForgeryError, match=f"{C}/trainer is a second client with the key of south"):
        placed(folder, HONEST).run()


def test_an_omitted_actor_cannot_repeat_the_site_of_its_name(folder: Path) -> None:
    write_keys(folder, [C])
    each = placed(folder, {A: "north", B: C, C: C})
    tell(each, A, folder, {A: "north", B: C})
    with pytest.raises(ForgeryError, match=f"{C}/trainer is a second client with the key of {C}"):
        each.run()


@pytest.mark.parametrize("lie", [{C: "stranger"}, {C: "hub"}, {}])
def test_an_actor_without_a_known_site_is_refused(folder: Path, tmp_path: Path, lie: dict[str, str]) -> None:
    hosts = {A: "north", B: "south"} | lie
    write_keys(tmp_path / "forged", [hosts.get(C, C)])
    each = Sum(3)
    for actor, keys in ((A, folder), (B, folder), (C, tmp_path / "forged")):
        tell(each, actor, keys, hosts)
    with pytest.raises(
        ForgeryError, match=f"placed {C}/trainer at {hosts.get(C, C)}, whose key is not accepted"
    ):
        each.run()
    assert not each.answers["share"]


def test_a_stranger_cannot_pass_for_a_known_site(folder: Path, tmp_path: Path) -> None:
    write_keys(tmp_path / "forged", ["west"])
    each = placed(folder, HONEST)
    tell(each, C, tmp_path / "forged", HONEST)
    with pytest.raises(ForgeryError, match=f"{C}/trainer has not signed the key in its name"):
        each.run()


def test_a_site_notices_its_own_second_process_among_distant_clients(tmp_path: Path) -> None:
    """Otherwise, its two processes could confirm different lists of clients for one sum."""
    hosts = {f"client{number}": f"site{number}" for number in range(COMPLETE_UP_TO + 30)}
    write_keys(tmp_path, list(hosts.values()))
    each = placed(tmp_path, hosts)
    while True:  # new keys give another graph
        tell(each, B, tmp_path, hosts | {A: hosts[B], B: hosts[A]})
        plan = ServerSide(each.receipts).plan
        if f"{B}/trainer" not in Graph(plan).holders(f"{A}/trainer"):
            break
    with pytest.raises(ForgeryError, match=f"{B}/trainer has not signed the key in its name"):
        each.clients[f"{A}/trainer"].share(plan)


def test_provisioned_keys_keep_the_names_of_actors(tmp_path: Path) -> None:
    write_keys(tmp_path, [A, B])
    show_one_key_twice(tmp_path, B, C)
    each = Sum(3)
    for actor in (A, B, C):
        tell(each, actor, tmp_path, None)
    assert_exact(each)
