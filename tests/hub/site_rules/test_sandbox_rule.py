"""The key `sandbox` in the file of a site or hub, and what the owner reads about it."""

from __future__ import annotations

import pytest

from roleml.core.builders.errors import ConfigError
from roleml.hub.common.messages import Assignment
from roleml.hub.common.site_use import SANDBOX, SANDBOX_LIMIT, Use
from roleml.hub.common.submission import Study, Submission
from roleml.hub.site_rules.description import describe_site
from roleml.hub.site_rules.rules import Sandbox
from roleml.hub.site_rules.settings import DeviceSettings, HubSettings, read_settings
from roleml.hub.site_rules.site_record import SiteRecord
from roleml.hub.ui.owner_pages import code_page
from roleml.shared.usage import CommandError


def read(folder, text, cls=DeviceSettings):
    (folder / "site.yaml").write_text(text)
    return read_settings(cls, folder / "site.yaml")


@pytest.mark.parametrize(
    ("text", "rule"),
    [("{}", None), ("sandbox: false", None), ("sandbox: true", Sandbox()), ("sandbox: {}", Sandbox())],
)
def test_the_rule_is_off_unless_it_is_written(tmp_path, text, rule):
    assert read(tmp_path, text).sandbox == rule
    assert read(tmp_path, text, HubSettings).of_own_machine().sandbox == rule


def test_paths_begin_at_the_file_and_users_do_not_see_them(tmp_path):
    (tmp_path / "models").mkdir()
    settings = read(tmp_path, "sandbox: {read: [models]}")
    assert settings.sandbox == Sandbox([str(tmp_path / "models")])
    assert describe_site(settings).rules == {"sandbox": True}


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("sandbox:", "it has no value; write true or false"),
        ("sandbox: true\nsandbox: false", "is given twice"),
        ("sandbox: bwrap", "expected true or false"),
        ("sandbox: {write: [/srv]}", "unknown key 'write'"),
        ("sandbox: {read: [missing]}", "missing does not exist; .* 'read' of the rule 'sandbox'"),
    ],
)
def test_a_mistake_never_turns_the_rule_off(tmp_path, text, error):
    with pytest.raises((ConfigError, CommandError), match=error):
        read(tmp_path, text)


def test_the_owner_sees_the_current_state_and_is_asked_again_without_the_sandbox(tmp_path):
    record = SiteRecord(tmp_path)
    submission = Submission.of(Study("study", {}, []))

    def offer(*protection):
        use = Use(roles=["epoch"], signed=True, code_digest="d", protection=list(protection))
        return record.verdict(Assignment(1, "alice", "token"), submission, use, asks=True)

    offer()
    assert "Trust this code with all permissions" in code_page(record, record.find("1"))
    offer(SANDBOX)
    assert "Trust this code in the sandbox" in code_page(record, record.find("1"))
    lines = dict(record.find("1").use.lines())
    assert (lines["protection"], SANDBOX_LIMIT in lines["sandbox"]) == ("none", True)
    record.trust("d")
    record.approve("1")
    assert [offer(SANDBOX), offer()] == ["", None]
    with pytest.raises(CommandError, match="not trusted, and that would get all of this site's permissions"):
        record.approve("1")
