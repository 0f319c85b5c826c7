"""Which errors of handlers are logged."""

from __future__ import annotations

import logging

import pytest

from roleml.core.actor.error_translation import log_failure
from roleml.core.role.exceptions import CallerError


def test_only_an_unexpected_error_in_the_code_of_the_user_is_logged(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO, "roleml.handlers")
    for error in (CallerError("expected"), ValueError("mine")):
        with pytest.raises(type(error)):
            raise error
        log_failure(error, "a/r.s")
    log_failure(ValueError("without a place"), "a/r.s")
    assert [each for each in caplog.messages if each.startswith("a/r.s")] == ["a/r.s raised ValueError: mine"]
