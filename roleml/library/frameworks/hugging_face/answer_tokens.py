"""The tokens of conversations, with the places of the answers that a language model learns."""

from __future__ import annotations

import re
import threading
from collections.abc import Collection, Sequence
from functools import cached_property
from itertools import takewhile
from typing import Any, NamedTuple

import torch

from roleml.library.floors import floors, warn_owner
from roleml.library.frameworks.hugging_face.reasoning import (
    Answer,
    after_reasoning,
    has_words,
    last_tags,
    text_of,
    with_only_text,
    without_empty_reasoning,
    without_first_tags,
)
from roleml.library.models.conversations import ChatMessage, Conversation, Instruction

#: stand for the content of an answer, and of the message before it
_ANSWER = "RoleMLContent"
_QUESTION = "RoleMLQuestion"
#: the roles that a warning may name; any other name is a part of the data
_PUBLIC_ROLES = ("system", "developer", "user", "tool")
_CHANGED_ANSWER = (
    "the model's chat template changes an answer, so its tokens cannot be found; apply the template "
    "yourself, and train on the texts"
)


class AnswerTokens(NamedTuple):
    ids: list[int]
    #: True for each token of an answer, including the token that ends it
    is_answer: list[bool]


class EncodedConversation(NamedTuple):
    sequences: list[AnswerTokens]
    #: the kinds of text that no sequence teaches, such as "system messages"
    lost: frozenset[str] = frozenset()
    #: True if an answer needs a sequence of its own
    is_divided: bool = False

    def has_answer(self, start: int = 0, end: int | None = None) -> bool:
        """Return True if any sequence has a token of an answer between these positions."""
        return any(any(each.is_answer[start:end]) for each in self.sequences)


class AnswerTokenizer:
    """The one format of prompts and answers, for training and for prediction.

    It is the tokenizer's chat template. Without one, it is the prompt, a line break, the answer and the end
    token. `lock` guards the tokenizer, which is not thread-safe.
    """

    def __init__(self, tokenizer: Any, lock: threading.Lock) -> None:
        self._tokenizer = tokenizer
        self._lock = lock

    def encode(self, conversation: Conversation, *, whole_answers: bool = True) -> EncodedConversation:
        """Tokenise a conversation, and mark all messages of the assistant.

        The result is usually one sequence: the template's text for all messages. An answer gets a sequence of
        its own if that text lacks a part of it, or has another prompt for it than `prompt_ids`. Without
        `whole_answers`, it never does.
        """
        messages = conversation.messages
        if isinstance(conversation, Instruction) and len(messages) == 1:
            raise ValueError(
                "a row is not a list of messages with a 'role' and a 'content'; correct or remove it"
            )
        if not self._is_plain(conversation):
            return self._encode_chat(messages, whole_answers)
        prompt = self.prompt_ids(conversation)
        answer = self._ids(messages[-1]["content"].removesuffix(self._end_token) + self._end_token)
        return EncodedConversation([_joined(prompt, answer)])

    def prompt_ids(self, conversation: Conversation) -> list[int]:
        """Return the tokens before the last answer of a conversation, which need not have that answer."""
        messages = conversation.messages
        if messages[-1]["role"] == "assistant":
            messages.pop()
        if not self._is_plain(conversation):
            return self._ids(self.render(messages, as_prompt=True))
        ids = self._ids(messages[0]["content"] + "\n", add_special_tokens=True)
        return ids[:-1] if ids[1:][-1:] == [self._tokenizer.eos_token_id] else ids

    def render(self, messages: Sequence[ChatMessage], *, as_prompt: bool = False) -> str:
        """Apply the chat template. Raise ValueError if it is missing, or if it refuses the messages."""
        if not self._tokenizer.chat_template:
            raise ValueError(
                "the data are lists of messages, and the model's tokenizer has no chat template; choose a "
                "model for chats, or pass prompts and answers as the columns 'text' and 'target'"
            )
        try:
            return str(
                self._tokenizer.apply_chat_template(messages, tokenize=False, add_generation_prompt=as_prompt)
            )
        except Exception as error:  # a template is a program, and can raise any error
            refusal = "the model's chat template refuses a list of messages"
            if not floors().active:
                raise ValueError(f"{refusal}: {error}") from error
            # its text could spell a row in punctuation or public words, which a site's censor lets pass
            warn_owner(f"{refusal}: {error!r}")
        raise ValueError(f"{refusal}; the site's own log has the reason")

    def end_ids(self) -> list[int]:
        """Return the tokens that end an answer: the tokenizer's own, and that of its chat template."""
        tokens = [self._tokenizer.eos_token]
        if self._tokenizer.chat_template:
            text = self.render([{"role": role, "content": _ANSWER} for role in ("user", "assistant")])
            tokens += self._marker.findall(text.rpartition(_ANSWER)[2])[:1]
        return [self._ids(token)[-1] for token in tokens if token]

    def decode(self, ids: Sequence[int], end_ids: Collection[int]) -> str:
        """Return the text of generated tokens, up to the first of `end_ids`, without an empty reasoning."""
        answer = list(takewhile(lambda token: token not in end_ids, ids))
        with self._lock:
            text = str(self._tokenizer.decode(answer, skip_special_tokens=True))
        if last_tags(self._usual_prompt):  # the model has had to close it
            text = without_empty_reasoning(text)
        return text.strip()

    def _encode_chat(self, messages: Sequence[ChatMessage], whole_answers: bool) -> EncodedConversation:
        """Do the work of `encode` for a tokenizer with a chat template."""
        text = self.render(messages)
        spans: dict[int, tuple[int, int]] = {}
        separate = []
        lost = set()
        end = 0
        first_unanswered = 0
        for number, message in enumerate(messages):
            if message["role"] != "assistant":
                continue
            so_far = messages[: number + 1]
            prompt = self.render(messages[:number], as_prompt=True) if number else ""
            span = self._find_answer(so_far, prompt, text, end)
            reply = None
            if whole_answers and prompt:
                reply = self._better_reply(so_far, prompt, text, span)
            if span is not None:
                end = span[1]
            if reply is not None:
                separate.append(self._encode_reply(prompt, reply))
                context = prompt
            elif span is not None:
                spans[number] = span
                context = text[: span[0]]
                reply = text[span[0] : end]
            else:
                raise ValueError(_CHANGED_ANSWER)
            lost |= Answer.of(message).missing_in(reply)
            lost |= _missing_messages(messages[first_unanswered:number], context)
            first_unanswered = number + 1
        last = len(messages) - 1
        if last in spans and not self._marker.search(text, spans[last][0]):
            text += self._end_token  # the model would never learn to stop
            spans[last] = (spans[last][0], len(text))
        common = [self._encode_spans(text, spans.values())] if spans or not separate else []
        return EncodedConversation(common + separate, frozenset(lost), is_divided=bool(separate))

    def _find_answer(
        self, messages: Sequence[ChatMessage], prompt: str, text: str, after: int
    ) -> tuple[int, int] | None:
        """Return the start and end of the last message in a conversation's `text`, with its end token."""
        turn = self.render(messages).rstrip()
        start = max(after, _common_length(text, prompt))
        if prompt and text.startswith(prompt) and text.startswith(turn):
            return start, len(turn)
        # some templates write the last turn in another way than earlier ones
        content = str(messages[-1].get("content") or "").rpartition("</think>")[2].strip()
        start = text.find(content, start)
        if start < 0:
            return None
        end = start + len(content)
        marker = self._marker.match(text, end)
        return start, marker.end() if marker else end

    def _better_reply(
        self, messages: Sequence[ChatMessage], prompt: str, text: str, span: tuple[int, int] | None
    ) -> str | None:
        """Return the last message as a continuation of its `prompt`, or None if `text` teaches it as well."""
        if span is None or not self._begins_with(text, prompt):
            return self._reply_to(prompt, messages)
        answer = Answer.of(messages[-1])
        start, end = span
        if not answer.has_sound_tags(prompt, text[_common_length(text, prompt) : end]):
            return self._reply_to(prompt, messages)
        missing = answer.missing_in(text[start:end])
        if not missing:
            return None
        reply = self._reply_to(prompt, messages)
        return reply if reply is not None and answer.missing_in(reply) < missing else None

    def _reply_to(self, prompt: str, messages: Sequence[ChatMessage]) -> str | None:
        """Return the text that continues a `prompt` with as much of the last message as possible.

        Return None if the template has no place for that message.
        """
        *earlier, question, message = messages
        history = [*earlier, with_only_text(question, _QUESTION)]

        def after_question(*last: ChatMessage) -> str:
            return self.render([*history, *last], as_prompt=not last).rpartition(_QUESTION)[2]

        answer = Answer.of(message)
        cue = after_question()
        replies = []
        own = after_question(message)
        if own.startswith(cue) and answer.has_sound_tags(prompt, own[len(cue) :]):
            replies.append(own[len(cue) :])
        # The template cannot remove anything from a placeholder.
        frame = after_question(with_only_text(message, _ANSWER if answer.final or not answer.tools else ""))
        body = _after_cue(frame, cue.removesuffix(last_tags(cue)))
        if body is not None and (_ANSWER in body or not answer.final):
            reasoning = answer.reasoning_after(prompt)
            if reasoning[-1:].isspace():
                body = body.lstrip()
            replies.append(reasoning + body.replace(_ANSWER, answer.final))
        return min(replies, key=lambda reply: len(answer.missing_in(reply)), default=None)

    def _encode_reply(self, prompt: str, reply: str) -> AnswerTokens:
        """Return exactly the tokens of a prompt, followed by those of its reply and an end token."""
        reply = reply.rstrip()
        if not self._marker.search(after_reasoning(reply)):
            reply += self._end_token
        prompt_ids = self._ids(prompt)
        ids = self._ids(prompt + reply)
        if ids[: len(prompt_ids)] == prompt_ids:
            return _joined(prompt_ids, ids[len(prompt_ids) :])
        return _joined(prompt_ids, self._ids(reply))  # a token would span both

    def _encode_spans(self, text: str, spans: Collection[tuple[int, int]]) -> AnswerTokens:
        """Tokenise a text, and mark the tokens within these spans of characters as answers."""
        ids = self._ids(text)
        is_answer = [False] * len(ids)
        for span in spans:
            first, end = (_common_length(ids, self._ids(text[:offset])) for offset in span)
            is_answer[first:end] = [True] * (end - first)
        return AnswerTokens(ids, is_answer)

    def _begins_with(self, text: str, prompt: str) -> bool:
        """Return True if a text begins with the characters of a prompt, or at least with its tokens."""
        if text.startswith(prompt):
            return True
        prompt_ids = self._ids(prompt)
        return self._ids(text)[: len(prompt_ids)] == prompt_ids

    @property
    def _end_token(self) -> str:
        return self._tokenizer.eos_token or ""

    @cached_property
    def _usual_prompt(self) -> str:
        """The template's prompt for a single message of the user, or "" without a template."""
        if not self._tokenizer.chat_template:
            return ""
        return self.render([{"role": "user", "content": _QUESTION}], as_prompt=True)

    @cached_property
    def _marker(self) -> re.Pattern[str]:
        """A pattern for any special token, with the white space before it."""
        with self._lock:
            added = self._tokenizer.added_tokens_decoder.values()
            tokens = {*self._tokenizer.all_special_tokens, *(each.content for each in added if each.special)}
        return re.compile(rf"\s*({'|'.join(map(re.escape, sorted(tokens, reverse=True)))})")

    def _is_plain(self, conversation: Conversation) -> bool:
        return isinstance(conversation, Instruction) and not self._tokenizer.chat_template

    def _ids(self, text: str, *, add_special_tokens: bool = False) -> list[int]:
        with self._lock:
            return list(
                self._tokenizer(text, add_special_tokens=add_special_tokens, verbose=False)["input_ids"]
            )


def padded(rows: Sequence[Sequence[int]], filler: int, *, left: bool = False) -> torch.Tensor:
    """Return rows of different lengths as a matrix, filled up on the right or on the left."""
    width = max(map(len, rows))
    if left:
        return torch.tensor([[filler] * (width - len(row)) + list(row) for row in rows])
    return torch.tensor([list(row) + [filler] * (width - len(row)) for row in rows])


def _joined(prompt: list[int], answer: list[int]) -> AnswerTokens:
    return AnswerTokens(prompt + answer, [False] * len(prompt) + [True] * len(answer))


def _after_cue(turn: str, cue: str) -> str | None:
    """Return a rendered answer without the `cue` that ends its prompt, and without tags of reasoning."""
    if turn.startswith(cue):
        return without_first_tags(turn[len(cue) :])
    if _ANSWER in turn:
        return turn[turn.index(_ANSWER) :]
    return None


def _missing_messages(messages: Sequence[ChatMessage], prompt: str) -> set[str]:
    """Return the kinds of those messages that a prompt lacks, such as "system messages"."""
    roles = [message["role"] for message in messages if not has_words(prompt, text_of(message))]
    return {f"{role} messages" if role in _PUBLIC_ROLES else "messages of other roles" for role in roles}


def _common_length(first: Sequence[object], second: Sequence[object]) -> int:
    """Return the length of the beginning that two sequences share."""
    pairs = enumerate(zip(first, second, strict=False))
    return next((at for at, (one, other) in pairs if one != other), min(len(first), len(second)))
