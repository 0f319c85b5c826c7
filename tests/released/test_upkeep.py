"""The manual's page on upkeep, on one study that begins with 1.5.0, and trains after each step."""

from __future__ import annotations

import pytest

from roleml.hub.at_hub.unused_passwords import UnusedPasswords
from roleml.hub.site_rules.site_record import SiteRecord
from roleml.messaging.rabbitmq.private import authority
from tests.actors import wait_until
from tests.cli.test_prometheus_hub import by_label, scrape
from tests.programs import ROOT, Program, run_program
from tests.released.releases import RELEASE_1_5_0
from tests.released.upkept_study import DEADLINE_S, PAGE, Study
from tests.shown_output import assert_output_of


@pytest.mark.long
@pytest.mark.broker
@pytest.mark.timeout(600)
def test_a_study_trains_after_each_step_of_its_upkeep(broker_server, package_of, monkeypatch):
    with Study(broker_server) as study:
        (study.home / "rules.yaml").write_text("approve: false")
        study.package = package_of(RELEASE_1_5_0)
        study.set_up("north,south")
        study.join("north")
        study.join("south")
        study.train("north", "south")

        monkeypatch.setattr(authority, "CERTIFICATE_DAYS", 3)  # almost two years have passed
        authority.issue_certificate(study.broker.folder, ["localhost"])
        study.stop("hub")
        study.package = str(ROOT)
        assert "expires in 3.0 days" in study.follow("Upgrade")
        study.follow("Upgrade", site="north")
        said = study.follow("Upgrade")
        assert "south runs RoleML 1.5.0" in said
        assert_output_of(PAGE, "--attention", said)
        study.start("south")
        study.train("north", "south")

        study.wait_for_log("hub", "expires in 3.0 days")
        code, said = run_program(study.home, "roleml", "status", "study/alice.invitation", "--strict")
        assert (code, "expires in 3.0 days" in said) == (1, True), said
        with Program(study.home, "roleml", "prometheus", "study/alice.invitation", "--port", "0") as exporter:
            found = scrape(exporter.line_with("/metrics"))
        left_s = by_label(found, "roleml_certificate_remaining_seconds", "holder")
        assert round(min(left_s.values()) / 86400) == 3
        assert {holder.split()[0] for holder in left_s} == {"broker", "authority"}
        monkeypatch.setattr(authority, "CERTIFICATE_DAYS", -0.5)  # nobody has read the warnings
        authority.issue_certificate(study.broker.folder, ["localhost"])
        code, said = run_program(study.home, "roleml", "status", "study/alice.invitation")
        assert (code, "operator must renew it" in said) == (3, True), said
        assert "expires" not in study.follow("Renew the certificate")
        study.train("north", "south")

        assert "broker down --host" in study.type("roleml broker down")
        assert_output_of(PAGE, "--sites west", study.follow("Add a site"))
        study.join("west")
        study.accept_keys("north", "south")
        study.train("north", "south", "west")

        study.follow("Remove a site")
        study.wait_for_log("south", "south has stopped, since the broker has ended its login")
        assert study.is_locked_out("south")
        study.stop("south")
        study.accept_keys("north", "west")
        study.train("north", "west")

        study.type("roleml hub init study --users bob")
        assert "delete bob from 'trusts'" in study.follow("Remove a user")

        assert "set 'password' in your invitation" in study.follow("Change a password")
        study.wait_for_log("north", "is deleted")
        assert study.is_locked_out("north")
        owner_warnings = SiteRecord(study.folder / "north/roleml-north").faults
        wait_until(lambda: "copy its 'password'" in "".join(owner_warnings()), DEADLINE_S)
        wait_until(lambda: "new password" in study.type("roleml status study/alice.invitation"), DEADLINE_S)
        study.copy_key("north", "password")
        assert not owner_warnings()
        assert not UnusedPasswords(study.home / "study/roleml-hub").sites()
        study.train("north", "west")

        study.stop("hub")
        study.follow("Move to another machine or address")
        study.change_machine("second", "move.tgz")
        assert "set 'broker' in your invitation" in study.follow("Move to another machine or address")
        study.copy_key("north", "broker")  # west keeps the old name, which still leads to the broker
        study.stop("hub")
        study.follow("Back up and restore")
        study.start("hub")
        study.train("north", "west")

        study.stop("hub")
        study.kill_broker()
        study.change_machine("third", "backup.tgz")
        assert "nobody needs a new invitation" in study.follow("Back up and restore")
        study.train("north", "west")
        assert study.is_locked_out("south")

        (study.home / "rules.yaml").write_text("verify_keys: false")
        assert "remove 'sites'" in study.follow("Stop verifying keys")
        for name in ("north", "west"):
            study.copy_key(name, "verify_keys", "sites")
        assert "can then read each" in " ".join(study.train("north", "west").split())
        assert not any(study.remaining.values())
