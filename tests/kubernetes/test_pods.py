"""The commands and probes of examples/kubernetes, in imitated pods. `make kubernetes` checks the fields."""

from __future__ import annotations

import json
import os
import re
import shlex
import shutil
import signal
import time
from contextlib import ExitStack

import pytest
import yaml

from roleml.hub.site_rules.site_record import SiteRecord
from tests.actors import wait_until
from tests.broker.fixtures import fresh_vhost, vhost_on
from tests.faults.proxy import Proxy
from tests.hub.world import world_on
from tests.kubernetes.pods import DEADLINE_S, MANIFESTS, Pod, objects_in
from tests.programs import ROOT, Program, run_program

pytestmark = [pytest.mark.posix, pytest.mark.extra, pytest.mark.cold_starts]

PAGE = (MANIFESTS / "README.md").read_text(encoding="utf-8")


def secret_key(manifest):
    """Return the name of the file in the secret that the page creates for a manifest."""
    volumes = objects_in(manifest)["Deployment"]["spec"]["template"]["spec"]["volumes"]
    (name,) = [each["secret"]["secretName"] for each in volumes if "secret" in each]
    return re.search(rf"create secret generic {name} --from-file=([\w.]+)=", PAGE)[1]


def pod_for(name, folder, invitation):
    """Return the pod of the hub or a site, with its secret and its data."""
    manifest = "hub.yaml" if name == "hub" else "site.yaml"
    pod = Pod(manifest, folder / f"pod-{name}")
    pod.set_secret(secret_key(manifest), invitation)
    if name != "hub":
        shutil.copy(ROOT / "examples/standing" / name / "patients.csv", pod.volumes["data"])
    return pod


@pytest.mark.parametrize("manifest", ["hub.yaml", "site.yaml"])
def test_a_manifest_has_one_process_with_a_volume_and_the_user_of_the_image(manifest):
    objects = objects_in(manifest)
    deployment = objects["Deployment"]["spec"]
    assert (deployment["replicas"], deployment["strategy"]) == (1, {"type": "Recreate"})
    pod = deployment["template"]["spec"]
    (state,) = [each for each in pod["volumes"] if each["name"] == "state"]
    assert state["persistentVolumeClaim"]["claimName"] == objects["PersistentVolumeClaim"]["metadata"]["name"]
    dockerfile = (ROOT / "Dockerfile").read_text(encoding="utf-8")
    assert f"useradd --uid {pod['securityContext']['runAsUser']} " in dockerfile
    assert 'ENTRYPOINT ["roleml"]' in dockerfile


@pytest.mark.long
@pytest.mark.broker
def test_the_probes_tell_a_frozen_process_from_an_unreachable_broker(breakable_node, tmp_path):
    node = breakable_node  # which is on this machine, as the proxy needs
    with ExitStack() as stack:
        vhost = stack.enter_context(vhost_on(node))
        link = stack.enter_context(Proxy(node.port))
        world = stack.enter_context(world_on(node, vhost, tmp_path, ["north"]))
        world.urls["north"] = world.urls["north"].replace(f":{node.port}/", f":{link.port}/")
        pods = []
        for name in ("hub", "north"):
            invitation = yaml.safe_dump({"broker": world.urls[name], "folder": f"roleml-{name}"})
            pods.append(stack.enter_context(pod_for(name, tmp_path, invitation)))
            assert (pods[-1].probe("readiness"), pods[-1].probe("liveness")) == (False, True)
            pods[-1].start()
        for pod in pods:
            pod.wait_until_ready()
            assert pod.probe("liveness")

        site = pods[1]
        link.cut()
        wait_until(lambda: not site.probe("readiness"), DEADLINE_S)
        assert site.probe("liveness")
        link.mend()

        for pod in pods:
            pod.wait_until_ready()
            pod.send_signal(signal.SIGSTOP)

            def fails_if_old(pod=pod):
                long_ago = time.time() - 90
                os.utime(pod.volumes["tmp"] / "ready", (long_ago, long_ago))
                return not pod.probe("liveness") and not pod.probe("readiness")

            wait_until(fails_if_old, DEADLINE_S)
            pod.send_signal(signal.SIGCONT)
            pod.wait_until_ready()
            assert pod.probe("liveness")
        for pod in reversed(pods):
            assert pod.stop() == 143, pod.log


@pytest.mark.long
@pytest.mark.broker
def test_a_study_in_pods_follows_the_page_and_survives_their_replacement(managed_node, tmp_path):
    sites = ["north", "south", "west"]
    study = tmp_path / fresh_vhost()
    code, text = run_program(
        tmp_path,
        *("roleml", "hub", "init", str(study), "--sites", ",".join(sites), "--users", "alice"),
        *("--broker", managed_node.url(vhost=study.name)),
        *("--management", f"http://127.0.0.1:{managed_node.management_port}"),
    )
    assert code == 0, text
    files = {"hub": study / "hub.yaml", **{name: study / f"{name}.invitation" for name in sites}}
    approval = shlex.split(re.search(r"kubectl exec deploy/roleml-site -- (.*) --approve", PAGE)[1])
    with ExitStack() as stack:
        stack.callback(managed_node.delete_vhost, study.name)
        pods = {
            name: stack.enter_context(pod_for(name, tmp_path, file.read_text(encoding="utf-8")))
            for name, file in files.items()
        }
        for pod in pods.values():
            pod.start()
        for name in sites:
            wait_until(lambda name=name: "fingerprint" in pods[name].log, DEADLINE_S)
        words = ["submit", str(ROOT / "examples/standing/diagnosis.yaml"), "--watch"]
        login = ["--broker", str(study / "alice.invitation")]
        submission = stack.enter_context(Program(tmp_path, "roleml", *words, *login))

        def approve(number):
            for name in sites:
                record = SiteRecord(pods[name].volumes["state"] / "site")
                wait_until(lambda record=record: number in [run.number for run in record.runs()], DEADLINE_S)
                done = pods[name].run(*approval, "--approve", str(number))
                assert done.returncode == 0, done.stderr

        approve(1)
        approve(2)
        wait_until(lambda: "run 2 of alice has the process" in pods["north"].log, DEADLINE_S)
        for name in ("hub", "north"):
            assert pods[name].stop() == 143, pods[name].log
            pods[name].start()
        assert submission.end() == 0, submission.text
        assert "accuracy" in submission.text

        north = pods["north"]
        invitation = files["north"].read_text(encoding="utf-8")
        north.set_secret(secret_key("site.yaml"), f"{invitation}labels: [updated]\n")

        def labels_of_north():
            return json.loads(run_program(tmp_path, "roleml", "devices", "--json", *login)[1])[0]["labels"]

        wait_until(lambda: labels_of_north() == ["updated"], DEADLINE_S)
        for pod in pods.values():
            assert "Read-only" not in pod.log, pod.log
