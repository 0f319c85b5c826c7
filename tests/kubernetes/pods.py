"""The pods of examples/kubernetes, imitated with bubblewrap.

A container gets the manifest's command, user, mounts and probes, is PID 1, and can write only to its
writable volumes. It shares this machine's network and programs, instead of using the image.
"""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
from contextlib import ExitStack, suppress
from pathlib import Path

import yaml

from tests.actors import wait_until
from tests.programs import ROOT

MANIFESTS = ROOT / "examples/kubernetes"
DEADLINE_S = 120.0
_SYSTEM = ["/usr", "/bin", "/lib", "/lib64", "/etc/alternatives", "/etc/ld.so.cache", "/etc/hosts"]


def objects_in(manifest: str) -> dict[str, dict]:
    """Return the objects of a manifest by their kinds."""
    documents = yaml.safe_load_all((MANIFESTS / manifest).read_text(encoding="utf-8"))
    return {each["kind"]: each for each in documents}


class Pod(ExitStack):
    """The pod of a manifest. Each of its volumes is a folder in `folder`, which outlasts the container."""

    def __init__(self, manifest: str, folder: Path) -> None:
        super().__init__()
        self.spec = objects_in(manifest)["Deployment"]["spec"]["template"]["spec"]
        (self.container,) = self.spec["containers"]
        self.volumes = {each["name"]: folder / each["name"] for each in self.spec["volumes"]}
        for volume in self.volumes.values():
            volume.mkdir(parents=True)
        self._log = folder / "log"
        self._log.touch()
        self._secret_versions = 0

    @property
    def log(self) -> str:
        return self._log.read_text(encoding="utf-8")

    def set_secret(self, key: str, text: str) -> None:
        """Write or update the secret as a kubelet does, which swaps a link to a new folder."""
        (volume,) = [each for each in self.spec["volumes"] if "secret" in each]
        folder = self.volumes[volume["name"]]
        self._secret_versions += 1
        version = folder / f"..{self._secret_versions}"
        version.mkdir()
        (version / key).write_text(text, encoding="utf-8")
        (version / key).chmod(volume["secret"]["defaultMode"])
        (folder / "..new").symlink_to(version.name)
        (folder / "..new").replace(folder / "..data")
        if not (folder / key).is_symlink():
            (folder / key).symlink_to(f"..data/{key}")

    def start(self) -> None:
        reader, writer = os.pipe()
        options = ["--as-pid-1", "--info-fd", str(writer)]
        command = self._command(["roleml", *self.container["args"]], options)
        with self._log.open("ab") as log:
            self.process = subprocess.Popen(command, stdout=log, stderr=log, pass_fds=[writer])
        os.close(writer)
        self.enter_context(self.process)
        self.callback(self.process.kill)
        with open(reader, encoding="utf-8") as info:
            self._pid = json.loads(info.read() or self.log)["child-pid"]

    def send_signal(self, number: int) -> None:
        os.kill(self._pid, number)

    def stop(self) -> int:
        """End the container as a kubelet does, and return its exit code."""
        self.send_signal(signal.SIGTERM)
        with suppress(subprocess.TimeoutExpired):
            return self.process.wait(self.spec["terminationGracePeriodSeconds"])
        self.send_signal(signal.SIGKILL)
        return self.process.wait()

    def run(self, *words: str) -> subprocess.CompletedProcess[str]:
        """Run a command with the container's files, like `kubectl exec`."""
        return subprocess.run(self._command(list(words)), capture_output=True, text=True, check=False)

    def probe(self, kind: str) -> bool:
        """Return True if the probe for `readiness` or `liveness` passes."""
        done = self.run(*self.container[f"{kind}Probe"]["exec"]["command"])
        assert "bwrap" not in done.stderr, done.stderr
        return done.returncode == 0

    def wait_until_ready(self) -> None:
        wait_until(lambda: self.process.poll() is not None or self.probe("readiness"), DEADLINE_S)
        assert self.process.poll() is None, self.log

    def _command(self, words: list[str], options: list[str] | None = None) -> list[str]:
        if words[0] == "roleml":
            words = [sys.executable, "-m", *words]
        security = self.spec["securityContext"]
        command = ["bwrap", "--unshare-user", "--unshare-pid", "--die-with-parent", "--cap-drop", "ALL"]
        command += ["--uid", str(security["runAsUser"]), "--gid", str(security["runAsGroup"])]
        command += ["--dev", "/dev", "--proc", "/proc"]
        for mount in self.container["volumeMounts"]:
            how = "--ro-bind" if mount.get("readOnly") else "--bind"
            command += [how, str(self.volumes[mount["name"]]), mount["mountPath"]]
        for path in (*_SYSTEM, sys.base_prefix, str(ROOT), sys.prefix):
            command += ["--ro-bind-try", path, path]
        variables = {"HOME": "/home/roleml", "PATH": "/usr/bin:/bin", "PYTHONPATH": str(ROOT)}
        variables |= {"PYTHONUNBUFFERED": "1", "OMP_NUM_THREADS": "1", "OPENBLAS_NUM_THREADS": "1"}
        command += ["--remount-ro", "/", "--chdir", self.container["workingDir"], "--clearenv"]
        for name, text in variables.items():
            command += ["--setenv", name, text]
        return [*command, *(options or ()), "--", *words]
