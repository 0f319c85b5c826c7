"""The tokens of texts for a pretrained model, with each special token once."""

from __future__ import annotations

import threading
from collections.abc import Iterable, Iterator
from typing import Any

from roleml.library.frameworks.hugging_face.answer_tokens import AnswerTokenizer
from roleml.library.models.conversations import Conversation

#: stands for the content of a message in a chat template
_CONTENT = "RoleMLContent"


class Tokens:
    """A tokenizer of Hugging Face that several threads can use.

    A text in the form of the chat template gets exactly the tokens of `apply_chat_template`. Other texts get
    the tokenizer's special tokens. With `ends`, they also get the end token, which teaches a model to stop.
    """

    def __init__(self, tokenizer: Any, *, ends: bool) -> None:
        """Wrap a Hugging Face tokenizer. With `ends`, plain texts get the end-of-sequence token."""
        self._tokenizer = tokenizer
        self._ends = ends
        self._lock = threading.Lock()
        self.answers = AnswerTokenizer(tokenizer, self._lock)
        frames = list(_chat_affixes(tokenizer))
        self._first_words = tuple({"".join(before.split()[:1]) for before, _ in frames})
        #: the last word of each kind of chat, and the white space after it
        self._last_words = {"".join(after.split()[-1:]): after[len(after.rstrip()) :] for _, after in frames}

    def of(self, texts: Iterable[str], max_tokens: int) -> Any:
        """Tokenise a batch of texts into padded tensors, such as `input_ids`. Cut each at `max_tokens`."""
        texts = [
            self.answers.render(each.messages) if isinstance(each, Conversation) else each for each in texts
        ]
        with self._lock:
            encoded = [self._encode(str(text), max_tokens) for text in texts]
            return self._tokenizer.pad(encoded, return_tensors="pt")

    def _encode(self, text: str, max_tokens: int) -> dict[str, list[int]]:
        """Tokenise one text into at most `max_tokens`, without doubling its start or end token."""
        tokenizer = self._tokenizer
        options = {"truncation": True, "max_length": max_tokens}
        chat = self._as_chat(text)
        if chat is not None:
            return dict(tokenizer(chat, add_special_tokens=False, **options))
        if self._ends:
            end = tokenizer.eos_token or ""
        else:
            end = ""
        if not text.rstrip().endswith(end):
            text += end
        encoded = tokenizer(text, **options)
        # the text and the tokenizer may both have added a token
        token_ids = encoded["input_ids"]
        starts_twice = token_ids[:2] == [tokenizer.bos_token_id] * 2 and len(token_ids) > 2
        first = 1 if starts_twice else 0
        ends_twice = self._ends and token_ids[first:][-2:] == [tokenizer.eos_token_id] * 2
        last = -1 if ends_twice else None
        return {name: values[first:last] for name, values in encoded.items()}

    def _as_chat(self, text: str) -> str | None:
        """Return `text` if it is formatted with the tokenizer's chat template, or None if it is not.

        The template's trailing white space is added again if the text has lost it.
        """
        bare = text.strip()
        first = max((word for word in self._first_words if bare.startswith(word)), key=len, default=None)
        last = max((word for word in self._last_words if bare.endswith(word)), key=len, default=None)
        if first is None or last is None or not (first or last):
            return None
        # the cells of a table have lost their last line break
        if text.endswith(bare):
            return text + self._last_words[last]
        return text


def _chat_affixes(tokenizer: Any) -> Iterator[tuple[str, str]]:
    """Yield the `(prefix, suffix)` that a tokenizer's chat template puts around typical conversations."""
    if not tokenizer.chat_template:
        return
    from jinja2 import TemplateError  # a dependency of torch

    for roles in ("user", "user assistant", "system user", "system user assistant"):
        chat = [{"role": role, "content": _CONTENT} for role in roles.split()]
        for prompt in (False, True):
            try:
                text = tokenizer.apply_chat_template(chat, tokenize=False, add_generation_prompt=prompt)
            except TemplateError, TypeError, ValueError:  # the template is not for such a chat
                continue
            if _CONTENT in text:
                yield text.partition(_CONTENT)[0], text.rpartition(_CONTENT)[2]
