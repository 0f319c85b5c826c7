"""Whole applications give the result of a plain loop in each order of starting, in one process."""

from __future__ import annotations

import json
from contextlib import ExitStack

import pytest

from roleml.cli.main import main
from roleml.core.builders.role import install_role
from roleml.experiments.checks.launches import read_launches
from roleml.library.conductor.base import Conductor
from roleml.shared.importing import importing_from
from tests.actors import wait_until
from tests.programs import run_program
from tests.start_orders import APPLICATIONS, EVERY_ORDER

pytestmark = pytest.mark.one_try("the order of starting")


def results_in(text):
    return sorted(line for line in text.splitlines() if " has the " in line)


def expected_of(name):
    return sorted(line for lines in APPLICATIONS[name].lines.values() for line in lines)


def assert_results(name, capsys):
    printed = []

    def is_complete():
        printed.append(capsys.readouterr().out)
        return len(results_in("".join(printed))) >= len(expected_of(name))

    wait_until(is_complete)
    assert results_in("".join(printed)) == expected_of(name)


@pytest.mark.parametrize(("name", "order"), EVERY_ORDER)
def test_an_application_is_right_in_every_order(name, order, actors, tmp_path, capsys, caplog):
    launches = {each.name: each for each in read_launches(APPLICATIONS[name].write(tmp_path))}
    with importing_from([tmp_path]), ExitStack() as stack:
        builders = (launches[each].changed(broker=actors.broker).builder() for each in order.split(","))
        built = (stack.enter_context(builder.build()) for builder in builders)
        # Without the key, the embedded broker only lets a task wait for an actor that is built.
        for actor in list(built) if name == "hello" else built:
            actor.start()
            if order.startswith("cloud"):
                wait_until(lambda: "for laptop/trainer, which has not started" in caplog.text)
        assert_results(name, capsys)


def as_run_configuration(name):
    profiles = APPLICATIONS[name].config["profiles"]
    return {
        "wait_for_members_s": 600,
        "profiles": [{"name": each["name"]} for each in profiles],
        **{key: {each["name"]: each[key] for each in profiles} for key in ("roles", "relationships")},
    }


@pytest.mark.first_rows(3)
@pytest.mark.parametrize(("name", "order"), [each for each in EVERY_ORDER if each[0] in ("peers", "ring")])
def test_the_conductor_deploys_in_every_order(name, order, actors, tmp_path, capsys):
    managed = {"manager": ["conductor/conductor"]}
    file = APPLICATIONS[name].write(tmp_path, **as_run_configuration(name), deployment_order=order.split(","))
    conductor = Conductor()
    conductor.takes_input = False
    actors.start("conductor", {"conductor": conductor}, relationships=managed)
    for each in order.split(","):
        actors.start(each, relationships=managed, install_role=install_role)
    for _ in range(2):
        conductor.configure(str(file))
        assert_results(name, capsys)


@pytest.mark.extra  # the virtual clock needs gevent
@pytest.mark.system
@pytest.mark.parametrize("form", ["list", "run configuration", "workers"])
def test_a_simulation_of_a_ring_starts_in_any_order(form, tmp_path):
    changes = (
        {}
        if form != "run configuration"
        else {**as_run_configuration("ring"), "experiment": {"commands": []}}
    )
    file = APPLICATIONS["ring"].write(tmp_path, **changes)
    flags = ["--workers", "2"] if form == "workers" else ["--clock", "virtual", "--start-within", "100"]
    code, text = run_program(tmp_path, "roleml", "simulate", file.name, *flags)
    assert (code, results_in(text)) == (0, expected_of("ring")), text


@pytest.mark.long
@pytest.mark.extra
@pytest.mark.system
def test_a_search_over_seeds_finds_a_fault_of_the_start_order(tmp_path):
    search = ["roleml", "sweep", "actors.yaml", "--clock", "virtual", "--start-within", "30", "--seeds", "3"]
    APPLICATIONS["fedavg"].write(tmp_path, wait_for_members_s=None)
    code, text = run_program(tmp_path, *search)
    assert code == 1
    assert "wait_for_members_s" in text
    APPLICATIONS["fedavg"].write(tmp_path)
    code, text = run_program(tmp_path, *search, "-o", "again")
    assert code == 0, text


@pytest.mark.parametrize("section", [None, {"seed": 1}])
@pytest.mark.parametrize("name", APPLICATIONS)
def test_check_suggests_the_key_in_a_note_that_strict_ignores(name, section, tmp_path, capsys):
    def findings(**changes):
        file = APPLICATIONS[name].write(tmp_path, experiment=section, **changes)
        assert main(["check", "--strict", "--json", str(file)]) == 0
        return [(row["severity"], row["code"]) for row in json.loads(capsys.readouterr().out)]

    assert findings() == []
    assert findings(wait_for_members_s=None) == ([] if name == "hello" else [("note", "RML-C115")])


@pytest.mark.parametrize("command", ["check", "simulate", "batch"])
@pytest.mark.parametrize("value", [-1, "long", True])
def test_a_wrong_time_is_refused(command, value, tmp_path, capsys):
    assert main([command, str(APPLICATIONS["peers"].write(tmp_path, wait_for_members_s=value))]) != 0
    assert "a time in seconds" in " ".join("".join(capsys.readouterr()).split())


def test_check_finds_a_typing_error_among_the_further_roles_to_wait_for(tmp_path, capsys):
    first, second = APPLICATIONS["peers"].config["profiles"]
    file = APPLICATIONS["peers"].write(tmp_path, profiles=[first | {"also_wait_for": ["b/rol"]}, second])
    assert main(["check", str(file)]) == 1
    assert "RML-C104" in capsys.readouterr().out
