"""The checksums of the data of sites."""

from __future__ import annotations

from roleml.hub.common.checksums import PartChecksum, machine_secret, site_checksum
from roleml.runs.input_files import data_checksum


def test_a_checksum_follows_the_data_and_cannot_be_computed_without_the_secret(tmp_path):
    (file := tmp_path / "t.csv").write_text("a\n1\n")
    configs = {"north": {"roles": {"r": {"impl": {"dataset": {"constructor_args": {"source": str(file)}}}}}}}
    (other := tmp_path / "south").mkdir()
    first = site_checksum(configs, machine_secret(tmp_path))
    assert first == site_checksum(configs, machine_secret(tmp_path))
    assert first not in (None, data_checksum(configs), site_checksum(configs, machine_secret(other)))
    file.write_text("a\n2\n")
    assert site_checksum(configs, machine_secret(tmp_path)) not in (None, first)
    assert (site_checksum(configs, ""), site_checksum({"north": {"roles": {}}}, "secret")) == (None, None)


def test_a_change_during_a_run_stays_known_after_it_is_undone(tmp_path) -> None:
    file, found = tmp_path / "table.csv", []
    configs = {"north": {"roles": {"r": {"impl": {"dataset": {"source": str(file)}}}}}}
    for text in "aaba":
        file.write_text(text)
        checksum = PartChecksum(tmp_path, configs, "secret")  # as in a new process
        found.append((checksum(), checksum.has_changed))
    (first, _), _, (other, _), _ = found
    assert (found, first != other) == ([(first, False)] * 2 + [(other, True)] * 2, True)
