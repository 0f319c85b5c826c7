"""Project folders of a submitter, and a process that runs their sent code as a site does."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path

from roleml.hub.at_user.packing import read_submission
from roleml.hub.common.signatures import public_key

ROLE = """import roleml.essentials as rml
class Idle(rml.Role, rml.Runnable):
    def __init__(self, **options): super().__init__()
    def run(self): ...
"""
TABLE = "age,dose,ill\n" + "".join(f"{20 + row % 50},{row % 7},{int(row % 7 > 3)}\n" for row in range(200))
_SITE = """
from pathlib import Path
from roleml.hub.execution.sent_modules import prefer_sent_modules
prefer_sent_modules(Path("code"))
import app
print(app.work())
"""


def write(folder, files):
    """Write texts by their paths. A `Path` in place of a text makes a link."""
    for name, content in files.items():
        file = Path(folder, name)
        file.parent.mkdir(parents=True, exist_ok=True)
        if isinstance(content, Path):
            file.symlink_to(content)
        else:
            file.write_text(content, encoding="utf-8")


def key():
    public_key(Path("keys"), "me")
    return Path("keys/me.key")


def submit_file(config, files, *, signed=True, folder="project"):
    write(folder, {**files, "run.json": json.dumps(config)})
    return read_submission(Path(folder, "run.json"), key_file=key() if signed else None)


def submit_role(code, files, listed=None, **options):
    """Pack a project with these files, whose module `app` has this code before its role."""
    profile = {"name": "w1", "roles": {"idle": {"class": "app.Idle", "options": options}}}
    config = {"profiles": [profile], "fleet": {"files": listed}}
    return submit_file(config, {**files, "app.py": f"{code}\n{ROLE}"})


def sent_with_role(*arguments, **options):
    return sorted(submit_role(*arguments, **options).study.files.keys() - {"app.py"})


def result_at_site(submission, start="", packages="old"):
    """Return what `app.work()` gives at a site with its own modules in `packages`, or the error."""
    write("code", {path: content.decode() for path, content in submission.study.files.items()})
    environment = os.environ | {"PYTHONPATH": os.path.abspath(packages)}
    command = [sys.executable, "-P", "-c", start + _SITE]
    done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=120, check=False)
    return (done.stdout + done.stderr).strip()
