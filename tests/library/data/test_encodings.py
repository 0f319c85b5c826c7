"""A text file is UTF-8, or has the encoding that its user or its site's owner names."""

from __future__ import annotations

import gzip
import json
from pathlib import Path

import pytest

from roleml.library.data import read

DIAGNOSES = ["horečka", "střední"] * 30
TABLE = "age,diagnosis\n" + "".join(f"{age},{name}\n" for age, name in enumerate(DIAGNOSES))


@pytest.fixture(autouse=True)
def _in_own_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def test_a_file_in_another_code_page_does_not_add_classes():
    Path("clinics").mkdir()
    Path("clinics/north.csv").write_bytes(TABLE.encode())
    Path("clinics/south.csv").write_bytes(TABLE.encode("cp1250"))
    with pytest.raises(ValueError, match=r"line 2 of .*south\.csv .* 'encoding': cp1252 .* utf-16"):
        read("clinics", target="diagnosis")


@pytest.mark.parametrize("encoding", ["cp1250", "utf-16", "utf-16-le", "utf-16-be", "utf-32"])
@pytest.mark.parametrize("name", ["t.csv", "t.csv.gz", "t.jsonl"])
@pytest.mark.parametrize("bad_lines", ["error", "skip"])
def test_another_encoding_is_read_only_with_its_name(encoding, name, bad_lines):
    rows = (json.dumps({"age": age, "ill": each}, ensure_ascii=False) for age, each in enumerate(DIAGNOSES))
    content = ("\n".join([*rows, ""]) if name == "t.jsonl" else TABLE).encode(encoding)
    Path(name).write_bytes(gzip.compress(content) if name.endswith(".gz") else content)
    with pytest.raises(ValueError, match="cannot be read as utf-8"):
        read(name, bad_lines=bad_lines)
    *_, labels = read(name, encoding=encoding, bad_lines=bad_lines).columns().values()
    assert labels.tolist() == DIAGNOSES


def test_a_file_in_utf8_is_not_told_to_be_saved_as_utf8():
    Path("t.csv").write_bytes(TABLE.replace("horečka", "Ř").encode())
    with pytest.raises(ValueError, match=r"cannot be read as cp1250; .* the file's own, such as utf-8"):
        read("t.csv", encoding="cp1250")


@pytest.mark.parametrize("end", [b"\n", b"\r\n", b"\r"])
def test_a_late_undecodable_line_is_named_or_skipped(end):
    lines = [b"number,kind", *(b"%d,%d" % (row, row % 2) for row in range(30_000))]
    lines[25_000] = b"7,caf\xe9"
    Path("t.csv").write_bytes(end.join([*lines, b""]))
    with pytest.raises(ValueError, match=r"line 25001 of .*t\.csv"):
        read("t.csv")
    kept = read("t.csv", bad_lines="skip", columns=["number"]).columns()["number"]
    assert kept.tolist() == [row for row in range(30_000) if row != 24_999]


@pytest.mark.parametrize("title", ["", "Pump 7\n"])
def test_an_undecodable_header_is_not_skipped(title):
    Path("t.csv").write_bytes((title + "Größe,kind\n" + "1,a\n2,b\n" * 20).encode("cp1252"))
    with pytest.raises(ValueError, match=f"line {1 + bool(title)} of .* cannot be read as utf-8"):
        read("t.csv", bad_lines="skip")


@pytest.mark.parametrize("name", ["ansi-1252", "hex"])
def test_an_unknown_encoding_is_rejected(name):
    Path("t.csv").write_bytes(TABLE.encode())
    with pytest.raises(ValueError, match=f"'encoding' is unknown.*{name}"):
        read("t.csv", encoding=name)


def test_a_text_may_begin_with_the_first_byte_of_a_picture():
    Path("t.csv").write_bytes(("温度,kind\n" + "1,a\n2,b\n" * 20).encode("cp932"))
    assert list(read("t.csv", encoding="cp932").columns()) == ["温度", "kind"]
