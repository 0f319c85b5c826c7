"""The samples of instruction tuning: lists of messages, and prompts with their answers."""

from __future__ import annotations

import ast
import json
import re
from collections.abc import Mapping, Sequence
from typing import Any

ChatMessage = dict[str, Any]

_KEY = re.compile(r"""["'](role|content|from|value)["']\s*:""")
#: a quoted string, or else two dicts without a comma, as pandas writes the NumPy arrays of a Parquet file
_STRING_OR_GAP = re.compile(r"""('(?:\\.|[^'\\])*'|"(?:\\.|[^"\\])*")|\}\s+\{""")
#: the speakers of the ShareGPT format, whose messages have the keys `from` and `value`
_SHAREGPT_ROLES = {"human": "user", "gpt": "assistant"}


class Conversation(str):
    """Messages with a `role` and a `content`. As JSON text, they are hashed and batched like other texts."""

    __slots__ = ()

    @property
    def messages(self) -> list[ChatMessage]:
        return list(json.loads(self))


class Instruction(Conversation):
    """A conversation of a plain prompt and at most one answer, which also works without a chat template."""

    __slots__ = ()


def conversation_of(prompts: Sequence[str | None], answer: str | None) -> Conversation:
    """Return the conversation in the cells of a row. Each cell has a text, a list of messages, or nothing.

    The texts among `prompts` become one message of the user, with an empty line between them.
    """
    listed: list[ChatMessage] = []
    texts = []
    for cell in filter(None, prompts):
        messages = parse_messages(cell)
        listed += messages
        if not messages:
            texts.append(cell)
    cls = Conversation if listed else Instruction
    if texts or not listed:
        listed.append({"role": "user", "content": "\n\n".join(texts)})
    if answer is not None:
        replies = parse_messages(answer) if cls is Conversation else []
        listed += replies or [{"role": "assistant", "content": answer}]
    return cls(json.dumps(listed, ensure_ascii=False))


def looks_like_messages(cell: str) -> bool:
    """Return True if a cell is a list with the keys of messages, even one that cannot be parsed."""
    if cell[:1] + cell[-1:] not in ("[]", "{|"):
        return False
    keys = set(_KEY.findall(cell))
    return keys >= {"role", "content"} or keys >= {"from", "value"}


def parse_messages(cell: str) -> list[ChatMessage]:
    """Return the messages in a cell of a table, or an empty list if the cell has anything else."""
    if not looks_like_messages(cell):
        return []
    try:
        entries = json.loads(cell)
    except ValueError:
        entries = _parse_python_list(cell)
    if not is_list_of_messages(entries):
        return []
    return list(map(_as_chat_message, entries))


def as_prompt_rows(samples: Any, columns: Sequence[str]) -> Any:
    """Convert prompts, lists of messages and dicts to rows with these columns. Return tables as they are.

    All columns but the first are optional, as Alpaca's `input` is.
    """
    first, *optional = columns
    if isinstance(samples, Mapping):
        is_single = any(isinstance(each, str) or is_list_of_messages(each) for each in samples.values())
    else:
        is_single = is_list_of_messages(samples)
    if is_single:
        samples = [samples]
    if not isinstance(samples, list | tuple) and getattr(samples, "ndim", None) != 1:
        return samples
    if first in getattr(samples, "keys", tuple)():  # one row of pandas
        samples = [dict(samples)]
    rows = (each if isinstance(each, Mapping) else {first: each} for each in samples)
    return [{**dict.fromkeys(optional), **row} for row in rows]


def _parse_python_list(cell: str) -> Any:
    """Parse `[{...}, {...}]` as pandas writes it, or `{...}|{...}|` as `as_cell` does. Else return None."""
    cell = _STRING_OR_GAP.sub(lambda found: found[1] or "}, {", cell)
    try:
        node = ast.parse(cell.removesuffix("|"), mode="eval").body
        if not cell.endswith("|"):
            return ast.literal_eval(node)
        later: list[ast.expr] = []
        while isinstance(node, ast.BinOp):
            later.insert(0, node.right)
            node = node.left
        return [ast.literal_eval(each) for each in (node, *later)]
    except SyntaxError, TypeError, ValueError, RecursionError:
        return None


def is_list_of_messages(value: Any) -> bool:
    """Return True for a list of dicts in the format of chat templates, or in that of ShareGPT."""
    if not isinstance(value, list) or not all(isinstance(each, dict) for each in value):
        return False
    messages = list(map(_as_chat_message, value))
    return all("role" in each for each in messages) and any("content" in each for each in messages)


def _as_chat_message(entry: ChatMessage) -> ChatMessage:
    """Convert a message of ShareGPT, and drop the empty keys that Arrow adds to all messages of a column."""
    if {"from", "value"} <= entry.keys():
        return {"role": _SHAREGPT_ROLES.get(str(entry["from"]), entry["from"]), "content": entry["value"]}
    return {key: value for key, value in entry.items() if value is not None or key == "content"}
