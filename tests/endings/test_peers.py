"""The ending of a run whose actors meet at a broker that keeps their tasks."""

from __future__ import annotations

import pytest

from tests.endings import ways
from tests.endings.situations import COUNT
from tests.endings.ways import Application, Stage
from tests.programs import Program

pytestmark = [pytest.mark.system, pytest.mark.slow]


def test_an_actor_that_saves_a_model_leaves_the_waiting_tasks_of_others_to_its_next_process(
    tmp_path, request, double_url
):
    stage = Stage(Application("AwaitsTasks", "LearnsBriefly", "save"), tmp_path, request.getfixturevalue)
    stage.write(stage.actor_list())
    command = ("roleml", "run", "app.json", "--exit-when-done", "--broker", double_url, "--actor")
    with Program(tmp_path, *command, "server") as server:
        learned = b""
        while len(learned) < COUNT:
            with Program(tmp_path, *command, "board1") as board:
                assert board.end() == 0, board.text
            assert "was removed" not in board.text
            learned += (tmp_path / "model.bin").read_bytes()
        assert server.end() == 0, server.text
    assert sorted(learned) == list(range(COUNT))


@pytest.mark.long
def test_an_earlier_restart_does_not_excuse_a_task_that_is_left(tmp_path, request):
    flags = ("--restart", "on-failure:3")
    stage = Stage(Application("LeavesAtSecondTry", "Crashes"), tmp_path, request.getfixturevalue, flags)
    ended = ways.batch(stage)
    assert ended.code == 1, ended.output
    assert "nobody is there to take the task board1/sink.keep" in ended.output
