"""The way of a submitter's caveats through the notes that a hub stores."""

from __future__ import annotations

from unittest.mock import Mock

from roleml.hub.at_user.shown_notes import ShownNotes, caveats_in_notes
from roleml.hub.common.messages import LONGEST_NOTE
from roleml.library.caveats import Caveat, CaveatKind


def test_a_long_caveat_keeps_all_its_names_at_the_hub() -> None:
    columns = [f"gene {number}" for number in range(300)]
    client = Mock()
    notes = ShownNotes(Mock())
    notes.add_caveat(Caveat(CaveatKind.COLUMNS_LEFT_OUT, tuple(columns), ("south",)))
    notes.send_to_hub(client, 1)
    stored = [note[:LONGEST_NOTE] for note in client.ask.call_args.kwargs["notes"]]
    caveats = caveats_in_notes([*stored, "caveat: any text", "note: another"])
    assert [name for caveat in caveats for name in caveat.names] == columns
    assert {caveat.sites for caveat in caveats} == {("south",)}
