"""The reasoning in an answer, as in `<think> ... </think>`, and the parts of messages that a text lacks."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import NamedTuple

from roleml.library.models.conversations import ChatMessage

_NAME = r"[\w:]*(?i:think|thought|reason)\w*"
_OPENING = rf"(?:<{_NAME}>|\[THINK\]|◁think▷)"
_CLOSING = rf"(?:</{_NAME}>|\[/THINK\]|◁/think▷)"
_TAG = f"(?:{_OPENING}|{_CLOSING})"
#: the keys under which a message may have its reasoning, apart from its content
_REASONING_KEYS = ("reasoning_content", "reasoning", "thinking")


class Answer(NamedTuple):
    """A message of the assistant, divided into its parts."""

    #: the content before `final`, with its tags; empty if the content has no reasoning
    head: str
    #: the reasoning without its tags, from the content or from a key of its own
    reasoning: str
    final: str
    #: the names of the functions that the message calls
    tools: list[str]

    @staticmethod
    def of(message: ChatMessage) -> Answer:
        content = text_of(message)
        found = re.match(rf"(?s).*{_CLOSING}\s*|\s*{_OPENING}.*", content)
        head = found[0] if found else ""
        separate = next((message[key] for key in _REASONING_KEYS if message.get(key)), "")
        reasoning = re.sub(_TAG, " ", head).strip() or str(separate)
        calls = [call for call in message.get("tool_calls") or () if isinstance(call, Mapping)]
        functions = [call.get("function") or call for call in calls]
        tools = [str(each.get("name", "")) for each in functions if isinstance(each, Mapping)]
        return Answer(head, reasoning, content[len(head) :], tools)

    def missing_in(self, reply: str) -> set[str]:
        """Return the names of the parts that a rendered `reply` lacks. They never quote the data."""
        has_final = has_words(reply, self.final)
        reasoning = f"{self.reasoning} {self.final}" if has_final else self.reasoning
        is_kept = {
            "the text of answers": has_final,
            "the reasoning of answers": has_words(reply, reasoning),
            "tool calls": has_words(reply, " ".join(self.tools)),
        }
        return {part for part, kept in is_kept.items() if not kept}

    def has_sound_tags(self, prompt: str, reply: str) -> bool:
        """Return False if a prompt's last tags and a `reply` double a tag, or leave the reasoning open."""
        rendered = last_tags(prompt) + reply
        content = self.head + self.final
        for tag in (_OPENING, _CLOSING):
            if len(re.findall(tag, rendered)) > max(1, len(re.findall(tag, content))):
                return False
        return _is_open(content) or not _is_open(rendered)

    def reasoning_after(self, prompt: str) -> str:
        """Return the text between a prompt and `final`. It is empty if the prompt has ended the reasoning."""
        tags = last_tags(prompt)
        if not tags:
            return self.head
        if not _is_open(tags):
            return ""
        if re.search(_CLOSING, self.head) and has_words(self.head, self.reasoning):
            continued = re.sub(rf"^\s*{_OPENING}", "", self.head)
            return continued.lstrip() if prompt[-1].isspace() else continued
        opening = re.findall(_OPENING, tags)[-1]
        return f"{self.reasoning}\n{opening[0]}/{opening[1:]}\n\n"


def text_of(message: ChatMessage) -> str:
    """Return the content of a message. Of a list of parts, return the texts."""
    content = message.get("content") or ""
    if isinstance(content, list):
        return "".join(
            str(part.get("text") or "") if isinstance(part, Mapping) else str(part) for part in content
        )
    return str(content)


def with_only_text(message: ChatMessage, text: str) -> ChatMessage:
    """Return a copy of a message with another content, and without reasoning."""
    others = {key: value for key, value in message.items() if key not in _REASONING_KEYS}
    has_parts = isinstance(message.get("content"), list)
    return {**others, "content": [{"type": "text", "text": text}] if has_parts else text}


def has_words(rendered: str, text: str) -> bool:
    """Return True if `rendered` has all words of `text` in order. Templates may trim and escape texts."""
    if text.strip() in rendered:
        return True
    rendered = rendered.casefold()
    end = 0
    for word in re.findall(r"\w+", text.casefold()):
        start = rendered.find(word, end)
        if start < 0:
            return False
        end = start + len(word)
    return True


def last_tags(prompt: str) -> str:
    """Return the tags of reasoning at the end of a prompt, such as `<think>` or `<think></think>`, or ""."""
    found = re.search(rf"(?:{_TAG}\s*)+$", prompt)
    return found[0] if found else ""


def after_reasoning(reply: str) -> str:
    """Return the part of a reply after its last closing tag, or all of it."""
    return re.split(_CLOSING, reply)[-1]


def without_empty_reasoning(reply: str) -> str:
    """Remove a leading `</think>` or `<think></think>` from a reply."""
    return re.sub(rf"^\s*(?:{_OPENING}\s*)?{_CLOSING}\s*", "", reply)


def without_first_tags(reply: str) -> str:
    """Remove all tags of reasoning from the beginning of a reply."""
    return re.sub(rf"^\s*(?:{_TAG}\s*)+", "", reply)


def _is_open(text: str) -> bool:
    """Return True if the last tag of reasoning in a text is an opening one."""
    tags = re.findall(_TAG, text)
    return bool(tags) and re.fullmatch(_OPENING, tags[-1]) is not None
