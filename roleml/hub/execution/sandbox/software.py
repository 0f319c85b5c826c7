"""The installed software and the cached models of a machine, which every run in a sandbox may read."""

from __future__ import annotations

import json
import os
import shlex
import ssl
import subprocess
import sys
from collections.abc import Iterator, Mapping
from contextlib import suppress
from glob import glob
from pathlib import Path
from urllib.parse import unquote, urlsplit

import roleml
from roleml.hub.execution.sandbox.file_view import Access, FileView
from roleml.shared.launchers import SITE_LAUNCHER
from roleml.shared.paths import is_file

#: Patterns for the system's software. The rest of /etc and /opt may have secrets, and /run has sockets.
_SYSTEM = (
    "/usr /bin /sbin /lib /lib32 /lib64 /nix/store /gnu/store /opt/cuda* /opt/rocm* /opt/amdgpu /opt/intel "
    "/etc/ld.so.* /etc/alternatives /etc/localtime /etc/os-release /etc/mime.types /etc/fonts /etc/OpenCL "
    "/etc/python3* /etc/ssl/certs /etc/ssl/cert.pem /etc/ssl/openssl.cnf /etc/ca-certificates "
    "/etc/pki/ca-trust /etc/pki/tls/certs /etc/pki/tls/cert.pem /etc/pki/tls/openssl.cnf "
    "/etc/crypto-policies /sys/bus /sys/class /sys/dev /sys/devices /sys/module"
).split()
_GPU_DEVICES = ("/dev/nvidia*", "/dev/dri", "/dev/kfd", "/dev/dxg", "/dev/accel")
#: Patterns for the software in a prefix. The prefix itself may be a project's folder, or have pip's login.
_IN_PREFIX = "bin include lib lib64 libexec nvvm share ssl targets *-linux-gnu pyvenv.cfg".split()
_LIBRARIES = "*.so*"
_PRINT_PATHS = "import json, sys; print(json.dumps([sys.pycache_prefix, sys.path]))"
TIMEOUT_S = 60.0


def add_software(view: FileView, environment: Mapping[str, str]) -> None:
    """Add the system, the GPUs, Python with its packages, and the programs that an environment names.

    Raises:
        OSError, ValueError: Python does not start with this environment, or `FileView.add` has failed.
    """
    for path in (path for pattern in _SYSTEM for path in glob(pattern)):
        view.add(path)
    for path in (path for pattern in _GPU_DEVICES for path in glob(pattern)):
        view.add(path, Access.DEVICE)
    bytecode_prefix, import_paths = _ask_python(environment)
    for software in (*_python_software(import_paths), *_named_software(environment)):
        view.add(software)
        if bytecode_prefix:
            view.add(f"{bytecode_prefix}{software}")


def modules_in(folder: Path) -> Iterator[Path]:
    """Yield the modules and packages in a folder of code, which may also have data and secrets."""
    for pattern in ("*.py", "*.so", "*.egg-info"):
        yield from folder.glob(pattern)
    yield from (each for each in folder.glob("*") if os.path.isfile(each / "__init__.py"))


def add_model_caches(view: FileView, environment: Mapping[str, str]) -> None:
    """Add the downloaded models of Hugging Face, torch and Keras, without their logins and data sets."""

    def folder(variable: str, default: Path) -> Path:
        return Path(os.path.expanduser(environment.get(variable) or default))

    home = folder("HOME", Path("~"))
    cache = folder("XDG_CACHE_HOME", home / ".cache")
    for scratch in (cache, home / ".triton", home / ".nv"):  # for compiled kernels
        view.add_scratch_folder(scratch)
    hub_cache = folder("HF_HUB_CACHE", folder("HF_HOME", cache / "huggingface") / "hub")
    for models in {hub_cache, folder("TRANSFORMERS_CACHE", hub_cache)}:
        for model in models.glob("models--*"):
            view.add(model)
            for blob in filter(Path.is_symlink, model.glob("blobs/*")):  # data sets share that store
                view.add(blob)
    view.add(folder("TORCH_HOME", cache / "torch") / "hub")
    for name in ("keras.json", "models"):
        view.add(folder("KERAS_HOME", home / ".keras") / name)


def _ask_python(environment: Mapping[str, str]) -> tuple[str | None, list[str]]:
    """Return `sys.pycache_prefix` and `sys.path` of a run. This process also has its working directory."""
    absolute = filter(os.path.isabs, environment.get("PYTHONPATH", "").split(os.pathsep))
    try:
        output = subprocess.run(
            [sys.executable, "-c", _PRINT_PATHS],
            env={**environment, "PYTHONPATH": os.pathsep.join(absolute)},
            cwd="/",
            stdin=subprocess.DEVNULL,
            capture_output=True,
            timeout=TIMEOUT_S,
            check=True,
        ).stdout
    except subprocess.SubprocessError as error:
        raise ValueError("Python does not start with the variables of a run; check 'environment'") from error
    bytecode_prefix, import_paths = json.loads(output.splitlines()[-1])
    return bytecode_prefix, import_paths


def _python_software(import_paths: list[str]) -> Iterator[Path]:
    """Yield the interpreter, and all that it can import from these entries of `sys.path`."""
    yield Path(sys.executable)
    yield Path(roleml.__file__).parent
    for prefix in {sys.prefix, sys.base_prefix, sys.base_exec_prefix}:
        for pattern in _IN_PREFIX:
            yield from Path(prefix).glob(pattern)
    for path in map(Path, filter(os.path.isabs, import_paths)):
        installed = list(path.glob("*.dist-info"))
        is_library = path.name.endswith("-packages") or path.is_relative_to(Path(os.__file__).parent)
        if is_library or installed or is_file(path):
            yield path
        else:
            yield from modules_in(path)
        for project in filter(None, map(_editable_project, installed)):
            yield from modules_in(project)
            yield from modules_in(project / "src")


def _editable_project(metadata: Path) -> Path | None:
    """Return the folder of a package that was installed with `pip install -e` (PEP 610), or else None."""
    with suppress(OSError, ValueError, KeyError):
        origin = json.loads((metadata / "direct_url.json").read_bytes())
        if origin["dir_info"]["editable"]:
            return Path(unquote(urlsplit(origin["url"]).path))
    return None


def _named_software(environment: Mapping[str, str]) -> Iterator[Path]:
    """Yield the libraries, the certificate authorities and the launcher that an environment names."""
    for folder in map(Path, filter(os.path.isabs, environment.get("LD_LIBRARY_PATH", "").split(os.pathsep))):
        yield from [folder] if folder.name.startswith("lib") else folder.glob(_LIBRARIES)
    if environment.get("CUDA_HOME"):
        yield Path(environment["CUDA_HOME"])
    authorities = ssl.get_default_verify_paths()
    yield Path(environment.get("SSL_CERT_FILE") or authorities.openssl_cafile)
    yield from map(Path, (environment.get("SSL_CERT_DIR") or authorities.openssl_capath).split(os.pathsep))
    yield from map(Path, shlex.split(environment.get(SITE_LAUNCHER, ""))[:1])
