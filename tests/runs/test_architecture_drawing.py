"""The report's drawing of the actors and their traffic."""

from __future__ import annotations

import itertools
import re

import pytest

from roleml.runs.report.architecture import TrafficGraph, architecture_html


def star(centre, members):
    return [link for member in members for link in ((centre, member, 2000), (member, centre, 1000))]


def clients(count):
    return [f"client{number}" for number in range(1, count + 1)]


def ring(count):
    return [(one, other, 1000) for one, other in itertools.pairwise([*clients(count), "client1"])]


def edges(links):
    return re.findall(r"<path [^>]*><title>(.*?)</title>", architecture_html(links, str))


@pytest.mark.parametrize(
    ("links", "root"),
    [
        (star("server", clients(1)), "server"),
        (star("server", clients(5)), "server"),
        ([*star("top", "ab"), *star("a", "cdef"), *star("b", "g")], "top"),
        (ring(4), None),
        (ring(30)[1:], None),
        ([*star("a", "b"), *star("c", "d")], None),
    ],
)
def test_only_a_shallow_tree_has_a_root(links, root):
    assert TrafficGraph(links, str).root() == root


def test_an_edge_has_the_bytes_of_each_direction():
    assert edges(star("server", ["client1"])) == ["server to client1: 2.0 kB; back: 1.0 kB"]
    assert edges(ring(3))[1] == "client1 to client3: 0 B; back: 1.0 kB"


def test_the_clients_without_a_row_are_added_up_and_the_busiest_keeps_its_own():
    drawn = edges([*star("server", clients(5012)), ("client4000", "server", 5000)])
    assert drawn[-2:] == [
        "server to client4000: 2.0 kB; back: 6.0 kB",
        "server to 5,000 more: 10.0 MB; back: 5.0 MB",
    ]


@pytest.mark.parametrize(
    "links", [ring(5000), [(*pair, 1) for pair in itertools.combinations(clients(90), 2)]]
)
def test_a_large_graph_stays_small_and_says_what_it_shows(links):
    drawing = architecture_html(links, str)
    assert len(drawing) < 80_000
    assert "Shown:" in drawing


def test_a_ring_is_drawn_in_its_own_order():
    links = [(one, other, 1) for one, other in itertools.pairwise("acbeda")]
    assert TrafficGraph(links, str).walk("abcde") == list("acbed")


def test_a_run_without_traffic_has_no_drawing():
    assert architecture_html([("server", "server", 5)], str) == ""
