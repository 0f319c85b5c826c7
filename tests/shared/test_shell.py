"""Suggested commands have the quotes of this system's shells."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from roleml.shared import shell
from roleml.shared.extras import install_command
from roleml.shared.shell import join_words, quote_word, split_command, with_variable


@pytest.mark.parametrize(
    ("word", "posix", "windows"),
    [
        ("--rounds=3", "--rounds=3", "--rounds=3"),
        ("", "''", '""'),
        (r"C:\runs\first", r"'C:\runs\first'", r"C:\runs\first"),
        ("my data.csv", "'my data.csv'", '"my data.csv"'),
        ("my runs\\", "'my runs\\'", '"my runs\\\\"'),
        ("age,sex", "age,sex", '"age,sex"'),  # PowerShell would make a list
        ("a&b|c>d", "'a&b|c>d'", '"a&b|c>d"'),
        ("O'Neil", """'O'"'"'Neil'""", '"O\'Neil"'),
        ('a"&b', """'a"&b'""", '"a""&b"'),
        ("$(exit)", "'$(exit)'", '"`$(exit)"'),
    ],
)
def test_a_word_is_quoted_for_the_shell(word, posix, windows, monkeypatch):
    monkeypatch.setattr(shell, "has_posix", lambda: True)
    assert quote_word(word) == posix
    monkeypatch.setattr(shell, "has_posix", lambda: False)
    assert quote_word(word) == windows


@pytest.mark.parametrize("has_posix", [True, False])
@given(st.lists(st.text("a \\\"'$`&“", max_size=6), max_size=4))
def test_a_command_splits_into_its_words(has_posix, words):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(shell, "has_posix", lambda: has_posix)
        assert split_command(join_words(words)) == words


def test_variables_and_extras_have_the_form_of_each_system(monkeypatch):
    monkeypatch.setattr(shell, "has_posix", lambda: True)
    assert with_variable("PYTHONPATH", "my app", "roleml predict") == "PYTHONPATH='my app' roleml predict"
    assert install_command("plot", "secure") == "pip install 'roleml[plot,secure]'"
    monkeypatch.setattr(shell, "has_posix", lambda: False)
    assert with_variable("PYTHONPATH", "app", "roleml predict") == '$env:PYTHONPATH="app"; roleml predict'
    assert install_command("plot", "secure") == 'pip install "roleml[plot,secure]"'
