"""Conversion of attribute names to channel and element names."""

from __future__ import annotations


def to_standardized_name(name: str) -> str:
    """Return the name as it appears on the wire and in configuration: every ``_`` becomes ``-``.

    Applies to channels and elements. Names of actors, role instances and relationships are not converted.
    """
    if not isinstance(name, str):
        raise TypeError(f"a channel or element is given by its name, such as 'my-channel', not as {name!r}")
    return name.replace("_", "-")
