"""A role does not start if it follows a relationship whose name is misspelt."""

from __future__ import annotations

import json

import pytest

import roleml.essentials as rml
from roleml.cli.main import main
from roleml.core.status import StatusTransferCallbackError
from roleml.library.conductor.base import Conductor
from tests.actors import Actors, Emitter, Probe, at


class Listener(Probe):
    @rml.EventHandler("sources", "news")
    def on_news(self, source, args, payloads):
        self.note(source, args, payloads)


class Greeter(rml.Role):
    @rml.MemberHandler("sources")
    def on_member(self, member, change): ...


class Boss(rml.Role):
    pool = rml.WorkerPool("sources")


@pytest.mark.parametrize("cls", [Listener, Greeter, Boss])
def test_a_role_that_follows_a_misspelt_relationship_does_not_start(actors: Actors, cls) -> None:
    with pytest.raises(StatusTransferCallbackError, match="no relationship 'sources'; did you mean 'source'"):
        actors.start("A", {"role": cls()}, relationships={"source": ["B/emitter"]})


@pytest.mark.parametrize("cls", [Listener, Greeter, Boss])
def test_roleml_check_reports_it_as_an_error(cls, tmp_path, capsys) -> None:
    roles = {"role": f"{__name__}.{cls.__name__}"}
    file = tmp_path / "actor.json"
    file.write_text(json.dumps({"name": "a", "roles": roles, "relationships": {"source": ["b/emitter"]}}))
    assert main(["check", str(file)]) == 1
    assert "did you mean 'source'? If it is empty on purpose, write 'sources: []'" in capsys.readouterr().out


@pytest.mark.parametrize("relationships", [{"source": ["B/other"], "sources": []}, {"peer": ["B/other"]}])
def test_a_declared_or_dissimilar_relationship_is_empty_until_it_is_filled(
    actors: Actors, relationships
) -> None:
    emitter, listener = Emitter(), Listener()
    actors.start("B", {"emitter": emitter})
    actors.start("A", {"role": listener}, relationships=relationships)
    assert not listener.ctx.members("sources")
    listener.ctx.relationships.add_to_relationship("sources", at("B/emitter"))
    assert list(listener.ctx.members("sources")) == [at("B/emitter")]


def test_a_conductor_deploys_an_empty_relationship(actors: Actors, tmp_path, request) -> None:
    conductor, listener = Conductor(), f"{__name__}.Listener"
    conductor.takes_input = False
    builder = rml.ActorBuilder()
    builder.load_config(
        {"name": "board", "broker": actors.broker, "relationships": {"manager": "conductor/conductor"}}
    )
    board = builder.build()
    request.addfinalizer(board.stop)
    board.start()
    actors.start("conductor", {"conductor": conductor})
    config = {
        "fixed": True,
        "profiles": [{"name": "board"}],
        "roles": {"board": {"role": listener}},
        "relationships": {"board": {"source": ["board/role"], "sources": []}},
    }
    file = tmp_path / "run.json"
    file.write_text(json.dumps(config))
    conductor.configure(str(file))
    assert not board.roles["role"].ctx.members("sources")
