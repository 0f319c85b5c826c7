"""A slow transfer on its way from an actor's report to the user, the hub's page and the owner."""

from __future__ import annotations

import io
import queue
from dataclasses import replace
from unittest.mock import Mock

from rich.console import Console

from roleml.cli.progress.live import picture
from roleml.hub.at_hub.views import FRESH_S, device_views, run_view
from roleml.hub.at_user import own_transfers, watching
from roleml.hub.at_user.downloads import RunCopy
from roleml.hub.common.messages import HUB, Activity, Overview, RunView
from roleml.hub.common.status_text import explain_state
from roleml.hub.execution.activity import next_activity
from roleml.hub.site_rules.site_record import SiteRecord, SiteRun
from roleml.hub.ui.hub_pages import overview_page
from roleml.hub.ui.record_tables import run_details
from roleml.library.recorder.progress import PlainDisplay, Progress
from roleml.library.recorder.transfers import describe_transfers, transfer_lines
from roleml.messaging.progress import TransferProgress
from tests.actors import DEADLINE_S
from tests.hub.at_hub.test_schedule import Fleet

UPLOAD = TransferProgress("client1", 5_000_000, 12_000_000, 31_250, 160)._asdict()
TEXT = "sending, 5 of 12 MB, 0.25 Mbit/s, 4 min left"


def activity_of(actor, **fields):
    report = {"actor": actor, "roles": {}, "running": {}, "waiting_for": [], **fields}
    return next_activity(Activity("running"), [report], 1, 0, at_site=actor != "server")


def test_the_hub_shows_what_a_site_tells_or_else_what_has_arrived():
    fleet = Fleet()
    ticket = fleet.add(1)
    fleet.after()
    server = activity_of("server", arriving=[UPLOAD], waiting_for=[{"kind": "task", "target": "client1/a.b"}])
    fleet.tell(HUB, parts={ticket.token: server})

    def shown(age_s=0.0, **report):
        fleet.tell("lab1", parts={ticket.token: activity_of("client1", **report)})
        fleet.after()
        return explain_state(run_view(fleet, ticket, fleet.now + age_s))

    assert shown() == [f"lab1: {TEXT}"]
    assert shown(arriving=[UPLOAD | {"source": "server"}]) == [f"lab1: {TEXT.replace('send', 'receiv')}"]
    assert shown(leaving=[UPLOAD | {"attempt": 2}]) == [f"lab1: {TEXT}, attempt 2"]
    assert shown(FRESH_S, leaving=[UPLOAD | {"nbytes": 1}]) == [f"lab1: {TEXT}"]
    assert "lab1: sending" in overview_page(Overview("alice", [run_view(fleet, ticket, fleet.now)]))
    assert "sending" not in str(device_views(fleet, [], fleet.now, "bob"))
    fleet.leave("lab1")
    assert not run_view(fleet, ticket, fleet.now).transfers


def test_the_download_of_a_submission_has_a_rate():
    fleet = Fleet()
    ticket = fleet.add(devices="lab1")
    for now, offset in ((0, 4_000_000), (32, 5_000_000)):
        fleet.check_in(HUB, replace(fleet.told[HUB], verdicts={ticket.token: ""}), now)
        fleet.check_in("lab1", fleet.told["lab1"], now)
        fleet.record_download("lab1", ticket.number, offset, 1_000_000, 12_000_000)
        fleet.advance(now)
    assert ticket.reason == "it is being sent to lab1: 5 of 12 MB, 0.25 Mbit/s, 4 min left"


def test_a_submitter_gets_a_line_at_once_and_not_for_each_poll(monkeypatch):
    monkeypatch.setattr(watching, "RunWarnings", lambda *_: Mock(read_new=lambda _: []))
    monkeypatch.setattr(watching, "monotonic", lambda: 1.0)
    view = RunView(1, "alice", "study", "running")
    views = [view, *[replace(view, transfers={"north": TEXT})] * 9]
    said = []
    watching.watch(Mock(follow=lambda _: views), 1, lambda *lines: said.extend(lines))
    assert said == ["running", f"north: {TEXT}"]


def test_the_terminal_and_the_log_name_the_sender_and_not_its_waiting_receiver():
    texts = describe_transfers({"client1": {"leaving": [UPLOAD]}, "server": {"arriving": [UPLOAD]}})
    progress = Progress(20, transfers=transfer_lines(texts))
    output = io.StringIO()
    PlainDisplay(output)(progress)
    Console(file=output, width=80).print(picture(progress, 80))
    assert output.getvalue().count(f"client1: {TEXT}") == 2
    assert "server" not in output.getvalue()
    assert transfer_lines(dict.fromkeys("abcdefg", TEXT))[4:] == ["3 more are sending or receiving"]


def test_the_owner_sees_the_published_bytes_and_a_transfer_while_it_lasts(tmp_path):
    assert activity_of("client1", sent={"nbytes": 12}, published_bytes=5).nbytes == 5
    record = SiteRecord(tmp_path)
    run = SiteRun("1", 1, "alice", "study", "", "running")
    record.show_transfer("1", TEXT)
    assert run_details(record, run) == [("transfer", TEXT)]
    record.show_transfer("1", "")
    assert run_details(record, run) == []


def test_a_user_sees_the_own_upload_unless_it_is_quick(monkeypatch):
    client = Mock(get_transfers={"leaving": [TransferProgress(**UPLOAD)]}.get)
    said = queue.Queue()
    with own_transfers.showing_upload(client, said.put):
        pass
    assert said.empty()
    monkeypatch.setattr(own_transfers, "NOTICEABLE_S", 0.01)
    with own_transfers.showing_upload(client, said.put):
        assert said.get(timeout=DEADLINE_S) == f"this machine: {TEXT}"


def test_a_user_sees_the_pieces_of_a_result_as_one_download(monkeypatch, tmp_path):
    monkeypatch.setattr(own_transfers, "NOTICEABLE_S", 0.01)
    said = queue.Queue()
    arriving = []

    def ask(service, offset=0, **_):
        if service == "list-files":
            return {"model.npz": (12_000_000, 0)}
        if not offset:
            return bytes(5_000_000)
        arriving.append(TransferProgress(HUB, 1_000_000, 5_000_000))
        assert said.get(timeout=DEADLINE_S).startswith("this machine: receiving, 6 of 12 MB, ")
        return b""

    client = Mock(ask=ask, get_transfers={"arriving": arriving}.get)
    RunCopy(client, 1, tmp_path).update(RunView(1, "alice", "study", "finished"), said.put)
    assert arriving
