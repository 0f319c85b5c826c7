"""`make kubernetes`: a real API server judges the manifests of examples/kubernetes.

etcd and the server listen on loopback, in a network namespace of their own. There is no kubelet, so no pod
runs. The variable ROLEML_TEST_KUBERNETES names the folder with the programs.
"""

from __future__ import annotations

import os
import secrets
import subprocess
from pathlib import Path
from shlex import quote

import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import rsa

from tests.actors import wait_until
from tests.hub.world import write
from tests.kubernetes.pods import DEADLINE_S, MANIFESTS
from tests.namespaces import Network

pytestmark = [pytest.mark.cold_starts, pytest.mark.parametrize("manifest", ["hub.yaml", "site.yaml"])]

ETCD = "http://127.0.0.1:2379"
ETCD_PEER = "http://127.0.0.1:2380"
#: A Deployment that violates the profile only gets a warning, since the profile is enforced on its pods.
NAMESPACE = {
    "apiVersion": "v1",
    "kind": "Namespace",
    "metadata": {"name": "study", "labels": {"pod-security.kubernetes.io/warn": "restricted"}},
}


def write_credentials(home: Path) -> None:
    """Write the server's signing key and list of tokens, and the configuration of kubectl."""
    key = rsa.generate_private_key(public_exponent=65537, key_size=2048)
    formats = serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    (home / "accounts.key").write_bytes(key.private_bytes(*formats))
    token = secrets.token_hex()
    (home / "tokens.csv").write_text(f"{token},admin,admin,system:masters\n", encoding="utf-8")
    cluster = {"server": "https://127.0.0.1:6443", "certificate-authority": "certificates/apiserver.crt"}
    config = {
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{"name": "test", "cluster": cluster}],
        "users": [{"name": "admin", "user": {"token": token}}],
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "admin", "namespace": "study"}}],
        "current-context": "test",
    }
    write(home / "kubeconfig.yaml", config)


@pytest.fixture(scope="module")
def dry_run(tmp_path_factory):
    """A function that gives the server a manifest, and returns the exit code and the output of kubectl."""
    programs = quote(os.path.abspath(os.environ["ROLEML_TEST_KUBERNETES"]))
    with Network(tmp_path_factory.mktemp("kubernetes")) as network:
        machine = network.add_hub()
        write_credentials(machine.home)

        def kubectl(words):
            process = machine.start(
                f"{programs}/kubectl --kubeconfig kubeconfig.yaml {words}", subprocess.PIPE
            )
            text, _ = process.communicate()
            return process.returncode, text

        def apply(text):
            (machine.home / "manifest.yaml").write_text(text, encoding="utf-8")
            return kubectl("apply --dry-run=server --validate=strict --warnings-as-errors -f manifest.yaml")

        servers = [
            machine.start(
                f"{programs}/etcd --data-dir etcd --listen-client-urls {ETCD} --advertise-client-urls {ETCD} "
                f"--listen-peer-urls {ETCD_PEER} --initial-advertise-peer-urls {ETCD_PEER} "
                f"--initial-cluster default={ETCD_PEER}"
            ),
            machine.start(
                f"{programs}/kube-apiserver --etcd-servers {ETCD} --bind-address 127.0.0.1 "
                "--advertise-address 127.0.0.1 --endpoint-reconciler-type none --cert-dir certificates "
                "--token-auth-file tokens.csv --authorization-mode RBAC "
                "--service-cluster-ip-range 10.0.0.0/24 "
                "--service-account-issuer https://127.0.0.1:6443 --service-account-key-file accounts.key "
                "--service-account-signing-key-file accounts.key"
            ),
        ]

        def is_ready():
            assert [each.poll() for each in servers] == [None, None], "a server has ended: see its output"
            return kubectl("get --raw /readyz")[0] == 0

        wait_until(is_ready, DEADLINE_S)
        assert {address for address, _ in machine.listening_sockets()} == {"127.0.0.1"}
        write(machine.home / "namespace.yaml", NAMESPACE)
        code, text = kubectl("apply -f namespace.yaml")
        assert code == 0, text
        yield apply
        for server in servers:
            server.kill()


def test_the_server_accepts_a_manifest_under_the_restricted_profile(dry_run, manifest):
    code, text = dry_run((MANIFESTS / manifest).read_text(encoding="utf-8"))
    assert code == 0, text
    assert text.count("created (server dry run)") == 2


@pytest.mark.parametrize(
    ("right", "wrong", "error"),
    [
        ("livenessProbe:", "livelinessProbe:", "unknown field"),
        (
            "matchLabels: {app.kubernetes.io/name: roleml",
            "matchLabels: {app: other",
            "does not match template",
        ),
        ("{name: state, mountPath", "{name: other, mountPath", 'Not found: "other"'),
        ("allowPrivilegeEscalation: false", "allowPrivilegeEscalation: true", "would violate PodSecurity"),
    ],
)
def test_the_server_finds_a_mistake(dry_run, manifest, right, wrong, error):
    code, text = dry_run((MANIFESTS / manifest).read_text(encoding="utf-8").replace(right, wrong))
    assert code != 0
    assert error in text
