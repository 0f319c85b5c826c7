"""docs/reference/protocol.md has each header, tag and control of the source, and its examples are true."""

from __future__ import annotations

import ast
import dataclasses
import importlib
import json
import re
import struct
import zlib

import numpy as np
import pytest

import roleml.essentials as rml
from roleml.core.actor import reports
from roleml.core.actor.actor import mailbox_of
from roleml.core.actor.kept_payloads import NOT_KEPT
from roleml.core.actor.value_version import ValueVersion
from roleml.messaging.codec import Body, Codec
from roleml.messaging.codec.classes import wire_name
from roleml.messaging.codec.types import load_row
from roleml.messaging.codec.versions import History
from roleml.messaging.envelope import Answer, FailureKind, Kind
from roleml.messaging.exceptions import DecodeError
from roleml.messaging.filters import OPAQUE
from roleml.messaging.rabbitmq import topology
from roleml.messaging.rabbitmq.headers import stamp_headers
from tests.actors import Actors
from tests.programs import ROOT

PAGE = (ROOT / "docs/reference/protocol.md").read_text(encoding="utf-8")
PACKAGE = ROOT / "roleml"
#: These modules of the transport have mappings, but see no message.
WITHOUT_MESSAGES = {"connection.py", "errors.py", "proxy.py", "url.py"}
#: The broker writes these headers.
OF_BROKER = {"x-death", "x-first-death-queue"}


def first_column(*titles):
    """Return the code in the first column of all tables whose first title is one of these."""
    tables = re.findall(r"^\| (.+?) \|.*\n\|---.*\n((?:\|.*\n)+)", PAGE, re.MULTILINE)
    cells = [row.split("|")[1] for title, rows in tables if title in titles for row in rows.splitlines()]
    return {name for cell in cells for name in re.findall(r"`(.+?)`", cell) or [cell.strip()]}


def text_block(heading):
    return re.search(rf"(?s)# {heading}\n.*?```text\n(.*?)```", PAGE)[1]


def strings_of(nodes, constants):
    """Return the strings among these expressions, which may be literals, or names of `constants`."""
    values = (
        constants.get(node.id) if isinstance(node, ast.Name) else getattr(node, "value", None)
        for node in nodes
    )
    return {value for value in values if isinstance(value, str)}


def constants_of(file):
    return vars(importlib.import_module(".".join(file.relative_to(ROOT).with_suffix("").parts)))


# headers


def keys_in(node):
    """Return the expressions that this node may use as names of headers."""

    def is_headers(expression):
        return isinstance(expression, ast.Name | ast.Attribute) and re.search(
            r"(headers|notice)$", ast.unparse(expression)
        )

    match node:
        case ast.Dict(keys=keys):
            return [key for key in keys if key is not None]
        case ast.Subscript(value=mapping, slice=key) if is_headers(mapping):
            return [key]
        case ast.Compare(left=key, ops=[ast.In() | ast.NotIn()], comparators=[mapping]) if is_headers(
            mapping
        ):
            return [key]
        case ast.Call(func=ast.Attribute(value=mapping), args=[key, *_]) if is_headers(mapping):
            return [key]
        case ast.Call(func=ast.Name(id="_flags"), keywords=keywords):
            return [ast.Constant(keyword.arg) for keyword in keywords]
        case ast.Call(args=[mapping, key]) if is_headers(mapping):
            return [key]
    return []


def names_in(source, constants):
    return strings_of((key for node in ast.walk(ast.parse(source)) for key in keys_in(node)), constants)


@pytest.fixture(scope="module")
def names_of_transport():
    """The headers of the RabbitMQ transport, and the arguments of its queues and bindings."""
    files = [file for file in PACKAGE.glob("messaging/rabbitmq/*.py") if file.name not in WITHOUT_MESSAGES]
    found = (names_in(file.read_text(encoding="utf-8"), constants_of(file)) for file in files)
    return set().union(*found) - OF_BROKER


def is_argument(name):
    return name.startswith("x-") or name == "alternate-exchange"


def test_the_page_has_exactly_the_headers_of_the_source(names_of_transport):
    stamps = stamp_headers({OPAQUE: "1", "<name>": "z:"}).keys()
    headers = {name for name in names_of_transport if name != OPAQUE and not is_argument(name)}
    assert first_column("header", "headers") == headers | stamps


def test_the_page_names_each_argument_of_queues_and_bindings(names_of_transport):
    assert set(filter(is_argument, names_of_transport)) <= set(re.findall(r"`([\w-]+)[`:]", PAGE))


@pytest.mark.parametrize(
    "source",
    [
        'headers["new"] = 1',
        "message.headers[NEW] = 1",
        'headers_of(envelope) | {"new": 1}',
        'delivery.headers.get("new", 0)',
        "NEW not in headers",
        '_count_in(headers, "new")',
        "_flags(new=True)",
    ],
)
def test_a_new_header_is_found(source):
    assert names_in(source, {"NEW": "new"}) == {"new"}


def test_the_page_has_each_kind_of_message_answer_and_failure():
    assert first_column("`kind`") == {kind.value for kind in Kind} | {"chunk", "presence", "ping"}
    assert first_column("kind") == {kind.value for kind in FailureKind}
    answers = re.search(r"^\| `answer` \|(.*)", PAGE, re.MULTILINE)[1]
    assert set(re.findall(r"`(\w+)`", answers)) == {answer.value for answer in Answer}


# controls and tags


def controls_of_actor():
    actor = Actors().make("a")
    _, controls = mailbox_of(actor).server.accept[Kind.CONTROL].args
    actor.stop()
    return set(controls)


def controls_of_hub():
    constants = constants_of(PACKAGE / "hub/common/notices.py")
    return {value for value in constants.values() if isinstance(value, str) and value.startswith("hub-")}


def controls_of_remote_workers():
    """Return the questions that one `Station` asks another."""
    controls = set()
    for file in (PACKAGE / "messaging/lines.py", PACKAGE / "simulation/worker_processes/remote.py"):
        source = file.read_text(encoding="utf-8")
        questions = re.findall(r"(?:station|self)\.ask[(,] ?\w+, ([\w\"-]+)", source)
        controls |= strings_of((ast.parse(each, mode="eval").body for each in questions), constants_of(file))
    return controls


def test_the_page_has_exactly_the_controls_of_the_source():
    assert first_column("control") == controls_of_actor() | controls_of_hub() | controls_of_remote_workers()


def test_no_other_module_handles_controls():
    handling = {file.name for file in PACKAGE.rglob("*.py") if b"[Kind.CONTROL] =" in file.read_bytes()}
    assert handling == {"parts.py", "notices.py", "lines.py"}


@pytest.mark.extra
def test_the_page_has_exactly_the_type_tags_that_the_codec_loads():
    def is_known(tag):
        try:
            return load_row(tag).tag == tag
        except DecodeError:
            return False

    assert first_column("tag") == {str(tag) for tag in range(128) if is_known(tag)}


# examples


def test_the_example_in_bytes_is_what_the_codec_writes_and_reads():
    digits = re.findall(r"^ *((?:[0-9a-f]{2} )+)", text_block("An example in bytes"), re.MULTILINE)
    frame = bytes.fromhex("".join(digits))
    weights = np.array([0.5, -2.0], dtype="<f4")
    assert Codec().encode(rml.Message({"lr": 0.5}, {"w": weights})).to_frame() == frame
    args, payloads = Codec().decode(Body.from_frame(frame))
    assert (args, payloads["w"].tolist()) == ({"lr": 0.5}, [0.5, -2.0])


def test_the_page_has_the_versions_of_the_layout_and_the_frame():
    frame_version = Codec().encode(None).to_frame()[4]
    assert f"layout version {topology.LAYOUT} and frame version {frame_version}" in PAGE


def test_the_report_of_the_page_is_valid_and_has_only_necessary_fields():
    report = json.loads(text_block("The report"))
    assert reports._checked("phone", report) == report
    assert report.keys() == {*reports._FIELDS, "implementation"}


def test_a_member_that_follows_the_page_rebuilds_a_changed_buffer():
    assert first_column("field") >= {field.name for field in dataclasses.fields(ValueVersion)}
    assert f"`{wire_name(ValueVersion)}`" in PAGE
    assert f"`{NOT_KEPT}`" in PAGE
    words, history = np.zeros(2**20 + 600, "<u2"), History()
    history.add(Codec().encode(words), needed_after=0)
    words[[0, 1, 257, 999, 2**20 + 510]] = [1, 65535, 128, 32768, 127]
    history.add(Codec().encode(words), needed_after=1)
    rebuilt = [0] * len(words)
    for _, block, gaps, steps, large in history.entries(base=1)[0][0]:
        place = block * 2**20
        numbers, large_numbers = iter(zlib.decompress(steps)), struct.iter_unpack("<H", large)
        for gap in zlib.decompress(gaps):
            place += gap
            if gap != 255:
                n = next(numbers)
                n = next(large_numbers)[0] if n == 255 else n
                rebuilt[place] = (rebuilt[place] + (-(n + 1) // 2 if n % 2 else n // 2)) % 2**16
                place += 1
    assert rebuilt == words.tolist()
    assert history.crc == zlib.crc32(Codec().encode(words).to_frame())
