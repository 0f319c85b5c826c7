"""Released versions read the files that a hub and its sites write today."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from roleml.hub.at_hub.invitations import invite_device, invite_user, write_hub_file
from roleml.hub.at_hub.key_directory import KeyDirectory
from roleml.hub.at_hub.schedule import Ticket
from roleml.hub.at_hub.store import Folder, State, Store
from roleml.hub.common.messages import Assignment
from roleml.hub.common.site_use import Use
from roleml.hub.common.submission import Study, Submission
from roleml.hub.site_rules.budget import Charge, Ledger
from roleml.hub.site_rules.site_record import SiteRecord
from roleml.library.conductor.fleet import FleetOptions
from tests.programs import run_program
from tests.released.releases import LAST_RELEASE

READER = """
import json
from pathlib import Path

import roleml
from roleml.hub.budget import Ledger
from roleml.hub.login import user_login
from roleml.hub.messages import CheckIn
from roleml.hub.settings import DeviceSettings, HubSettings, read_settings
from roleml.hub.site_record import SiteRecord
from roleml.hub.store import Folder, Store
from roleml.hub.submission import Submission

try:
    from roleml.hub.at_hub.key_directory import KeyDirectory
except ImportError:  # an internal name, which a1609ed9 has elsewhere
    from roleml.hub.keys import KeyDirectory

state, submissions = Store([Folder(Path("queue"))]).load()
record = SiteRecord(Path())
directory = KeyDirectory(Path("keys.json"))
if hasattr(directory, "offer"):  # a1609ed9 has another method
    keys, _ = directory.offer(HubSettings())
else:
    keys = directory.news_for(CheckIn(key="a"), HubSettings())
print(json.dumps({
    "package": str(Path(roleml.__file__).parents[1]),
    "devices": read_settings(HubSettings, Path("hub.yaml")).devices,
    "min_count": read_settings(DeviceSettings, Path("north.invitation")).min_count,
    "user": user_login("alice.invitation")[0],
    "queue": [Submission.unpack(submissions[each.digest]).study.name for each in state.tickets],
    "keys": keys,
    "spent": Ledger(Path()).spent("patients", "/patients.csv"),
    "record": [run.state for run in record.runs()] + record.faults(),
}))
"""


@pytest.mark.parametrize("version", [LAST_RELEASE, pytest.param("a1609ed9", marks=pytest.mark.long)])
def test_a_release_reads_the_files_of_a_hub_and_a_device(tmp_path: Path, package_of, version: str) -> None:
    def login(name: str) -> dict[str, str]:
        return {"broker": f"amqp://{name}@127.0.0.1:1/study", "password": "secret"}

    write_hub_file(tmp_path / "hub.yaml", {"devices": ["north"], **login("hub")})
    invite_device(tmp_path, "north", login("north"), ["north"], {})
    invite_user(tmp_path, "alice", login("alice"), None)
    submission = Submission.of(Study("ages", {"profiles": [{"name": "c1"}]}, ["c1"]))
    ticket = Ticket(1, "alice", "ages", submission.digest, FleetOptions(), [], "token", "queued")
    Store([Folder(tmp_path / "queue")]).save(State([ticket]), {submission.digest: submission.pack()})
    KeyDirectory(tmp_path / "keys.json").record("north", "a" * 64)
    Ledger(tmp_path).store(submission.digest, Charge({"patients": "/patients.csv"}, 2.5))
    record = SiteRecord(tmp_path)
    record.verdict(Assignment(1, "alice", "token"), submission, Use(), asks=True)
    record.approve("1")

    (tmp_path / "reader.py").write_text(READER)
    code, output = run_program(tmp_path, "reader", PYTHONPATH=package_of(version))
    assert code == 0, output
    assert json.loads(output) == {
        "package": package_of(version),
        "devices": ["north"],
        "min_count": 5,
        "user": "alice",
        "queue": ["ages"],
        "keys": {"north": "a" * 64},
        "spent": 2.5,
        "record": ["approved"],
    }
