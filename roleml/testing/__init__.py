"""Tests of one role, in the real runtime, on a private embedded broker. They need no test framework."""

from __future__ import annotations

from roleml.testing.hosting import HostedRole, hosted

__all__ = ["HostedRole", "hosted"]
