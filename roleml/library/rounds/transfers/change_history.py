"""The last changes of a server's model under the option `downloads`, and the hashes that link them."""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Iterator, Sequence
from itertools import repeat
from typing import TYPE_CHECKING, Any, NamedTuple

from roleml.messaging.codec import Codec, register_named_tuple
from roleml.messaging.exceptions import EncodeError
from roleml.shared.accounting.payloads import payload_bytes

if TYPE_CHECKING:
    from roleml.library.updates.model_change import ModelChange

#: However small a change is, it costs its client a pass over the whole model.
MOST_LINKS = 256


@register_named_tuple
class Link(NamedTuple):
    """A change, with the `model_digest` of the models before and after it."""

    before: str
    change: ModelChange
    after: str


class ChangeHistory:
    """An unbroken chain of changes, which together are smaller than the model. Any thread may read it."""

    def __init__(self) -> None:
        #: each link with its size, oldest first
        self._links: list[tuple[Link, int]] = []

    def add(self, link: Link, model_bytes: int) -> None:
        """Append a change, unless it is known. If it does not follow the last one, it begins a new chain."""
        links = self._links
        is_known = any((each.before, each.after) == (link.before, link.after) for each, _ in links)
        if is_known or link.before == link.after:
            return
        if links and links[-1][0].after != link.before:
            links = []
        links = [*links, (link, payload_bytes(link.change))][-MOST_LINKS:]
        while links and sum(nbytes for _, nbytes in links) >= model_bytes:
            del links[0]
        self._links = links

    def between(self, held: str | None, wanted: str) -> list[Link] | None:
        """Return the changes from one model to another, or None if the whole model has to be sent."""
        return links_between([link for link, _ in self._links], held, wanted)


def links_between(links: Sequence[Link], held: str | None, wanted: str) -> list[Link] | None:
    """Return the part of a chain that leads from one model to another, or None if there is no such part."""
    if held == wanted:
        return []
    start = None
    for index, link in enumerate(links):
        if link.before == held:
            start = index
        if link.after == wanted and start is not None:
            return list(links[start : index + 1])
    return None


def model_digest(model: Any) -> str | None:
    """Return the hash of a model's names and values, whatever its containers. None if it needs a pickle."""
    try:
        return Codec().encode(with_containers(model, repeat(True))).digest().hex()
    except EncodeError:
        return None


def plain_containers(value: Any) -> Iterator[bool]:
    """Yield True for each dict and list in a value, and False for each OrderedDict and tuple."""
    kind = type(value)
    if kind in (dict, OrderedDict, list, tuple):
        yield kind in (dict, list)
        for item in value.values() if isinstance(value, dict) else value:
            yield from plain_containers(item)


def with_containers(value: Any, plain: Iterator[bool]) -> Any:
    """Return the same arrays in the kinds of containers that `plain_containers` has yielded."""
    if type(value) in (dict, OrderedDict):
        mapping = dict if next(plain, True) else OrderedDict
        return mapping((name, with_containers(item, plain)) for name, item in value.items())
    if type(value) in (list, tuple):
        sequence = list if next(plain, True) else tuple
        return sequence(with_containers(item, plain) for item in value)
    return value
