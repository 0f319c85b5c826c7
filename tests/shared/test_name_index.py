"""The searches and checks for a million names, compared with those for a single one."""

from __future__ import annotations

import pytest

from roleml.core.context import check_name, check_names
from roleml.shared.collections.name_index import NameIndex


@pytest.mark.parametrize("names", [[], ["server", *(f"client{number}" for number in range(12)), "server"]])
def test_an_index_finds_what_a_list_finds(names: list[str]) -> None:
    index = NameIndex(names)
    assert list(index) == names
    assert list(map(index.position_of, names)) == list(map(names.index, names))
    assert not any(name in index for name in ("", "client", "client12", "z", None))


@pytest.mark.parametrize("name", ["", "a\nb", "a b", "rml1", "@", "a" * 65])
def test_a_bad_name_among_many_gets_its_own_error(name: str) -> None:
    check_names("actor", ["a" * 64, "my-rml"])
    with pytest.raises(ValueError, match="actor name") as single:
        check_name("actor", name)
    with pytest.raises(ValueError, match="actor name") as many:
        check_names("actor", ["first", name, "last"])
    assert str(many.value) == str(single.value)
