"""A training run on a Windows laptop, with other programs, other drives and a code page."""

from __future__ import annotations

import json
import random

from roleml.shared import shell
from tests.windows.wine import windows_path

#: With these options, a text file that RoleML opens without an encoding is an error.
STRICT = ["-X", "warn_default_encoding", "-W", "error::EncodingWarning"]
TRAIN = """
from roleml import federated

def train(**options):
    return federated.train("mlp", "patients.csv", target="outcome", clients=2, **options)
"""
BACKUP = """
import contextlib, pathlib, threading, time

def read_now_and_then():
    while True:
        with contextlib.ExitStack() as stack:
            for file in [*pathlib.Path("saved").glob("[!.]*"), *pathlib.Path("results").glob("[!.]*")]:
                with contextlib.suppress(OSError):
                    stack.enter_context(file.open("rb"))
            time.sleep(0.05)
        time.sleep(0.05)

threading.Thread(target=read_now_and_then, daemon=True).start()
"""


def write_table(windows, classes=("well", "ill"), header="age,glucose,outcome"):
    rng = random.Random(0)
    samples = [(rng.randint(30, 90), rng.randint(70, 180)) for _ in range(120)]
    rows = [f"{age},{glucose},{classes[age + glucose > 185]}" for age, glucose in samples]
    (windows.folder / "patients.csv").write_text("\n".join([header, *rows, ""]), encoding="utf-8")


def run_program(windows, source):
    """Run a program that succeeds, and return its output."""
    (windows.folder / "program.py").write_text(source, encoding="utf-8")
    code, text = windows.run(*STRICT, "program.py")
    assert code == 0, text
    return text


def run_command(windows, *words):
    code, text = windows.run(*STRICT, "-m", "roleml", *words)
    assert code == 0, text
    return text


def read_run(folder):
    return json.loads((folder / "run.json").read_bytes())


def test_a_run_is_completed_resumed_and_replaced_while_a_backup_reads_its_files(windows):
    write_table(windows)
    calls = """
train(rounds=10, checkpoint="saved", output="results")
train(rounds=20, checkpoint="saved", output="results", resume=True)
train(rounds=2, output="results")
"""
    text = run_program(windows, TRAIN + BACKUP + calls)
    assert "WinError" not in text
    assert "denied" not in text
    earlier, last = (read_run(folder) for folder in sorted(windows.folder.glob("results*"), reverse=True))
    assert (earlier["state"], len(earlier["resumed"])) == ("complete", 1)
    assert last["state"] == "complete"


def test_results_and_checkpoints_can_be_on_other_drives(windows, tmp_path):
    write_table(windows)
    elsewhere = windows_path(tmp_path)
    calls = f"""
run = train(rounds=2, output={elsewhere!r} + "/first", checkpoint="saved")
print(len(run.predict("patients.csv")), "predictions")
train(rounds=2, output="second", checkpoint={elsewhere!r} + "/saved")
train(rounds=3, output="second", checkpoint={elsewhere!r} + "/saved", resume=True)
"""
    assert "120 predictions" in run_program(windows, TRAIN + calls)
    assert len(read_run(windows.folder / "second")["resumed"]) == 1


def test_letters_outside_of_the_code_page_can_be_redirected(windows):
    classes = ("łagodny", "złośliwy")
    write_table(windows, classes, header="age,γ-GT,outcome")
    assert r"z\u0142o\u015bliwy" in run_program(windows, TRAIN + "train(rounds=5, output='results')")
    predictions = run_command(windows, "predict", "results", "patients.csv").splitlines()[-120:]
    assert {row.split(",")[-1] for row in predictions} == set(classes)


def test_cmd_passes_on_the_words_of_a_suggested_command(windows, monkeypatch):
    monkeypatch.setattr(shell, "has_posix", lambda: False)
    words = ["my data.csv", r"C:\runs", "my runs\\", "a,b", "a&b|c", "O'Neil", 'say "a&b"', "x[1]", ""]
    (windows.folder / "show.py").write_text("import json, sys; print(json.dumps(sys.argv[1:]))")
    arguments = f" show.py {shell.join_words(words)}"
    source = f"import os, sys; os.system(sys.executable + {arguments!r})"
    assert json.loads(run_program(windows, source)) == words


def test_a_command_ends_quietly_if_nobody_reads_its_output(windows):
    source = """
import os, subprocess, sys

reading, writing = os.pipe()
os.close(reading)
command = [sys.executable, "-m", "roleml", "explain", "RML-C007"]
done = subprocess.run(command, stdout=writing, stderr=subprocess.PIPE)
print(done.returncode, done.stderr)
"""
    assert run_program(windows, source).strip() == "141 b''"
