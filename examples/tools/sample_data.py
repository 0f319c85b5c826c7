"""Write the invented data that the manual uses into the working directory.

    python examples/tools/sample_data.py

Files and folders that already exist are left as they are. Drawing the photos needs Pillow.
"""

from __future__ import annotations

import csv
import math
import random
from collections.abc import Callable, Iterable, Sequence
from datetime import datetime, timedelta
from functools import partial
from pathlib import Path

FIRST_DAY = datetime.fromisoformat("2026-03-01")
#: the words of a support ticket, by topic
TOPICS = {
    "billing": (["my invoice", "the refund", "last month's payment"], ["is too high", "was booked twice"]),
    "delivery": (
        ["my parcel", "the order", "the replacement"],
        ["has not arrived", "went to my old address"],
    ),
    "login": (["my password", "the code on my phone", "my user name"], ["is refused", "has expired"]),
}


def write_photos(folder: Path, draw: random.Random) -> str:
    from PIL import Image, ImageDraw

    for fruit in ("apple", "banana"):
        (folder / fruit).mkdir(parents=True)
        for number in range(1, 61):
            photo = Image.new("RGB", (96, 72), tuple(draw.randint(30, 60) for _ in "rgb"))
            left, top, size = draw.randint(14, 30), draw.randint(2, 16), draw.randint(44, 54)
            box, pen = (left, top, left + size, top + size), ImageDraw.Draw(photo)
            if fruit == "apple":
                pen.ellipse(box, fill=(draw.randint(190, 255), draw.randint(0, 60), 30))
            else:
                angle = draw.randint(0, 60)
                pen.arc(box, angle, angle + 170, fill=(255, draw.randint(210, 250), 60), width=20)
            photo.save(folder / fruit / f"{number}.jpg")
    return "120 drawn pictures, in a folder for each class: apple and banana"


def write_patients(file: Path, draw: random.Random) -> str:
    rows = []
    for number in range(600):
        ill = draw.random() < 0.4
        clinic = ("north", "south", "west")[number % 3]
        age, marker = round(draw.gauss(62 if ill else 50, 10)), round(draw.gauss(8 if ill else 5, 0.7), 1)
        smoker = "yes" if draw.random() < (0.4 if ill else 0.2) else "no"
        rows.append([f"P{number:03}", clinic, age, smoker, marker, "ill" if ill else "well"])
    write_table(file, ["patient", "clinic", "age", "smoker", "marker", "diagnosis"], rows)
    return "600 patients of three clinics, with a diagnosis"


def write_tickets(file: Path, draw: random.Random) -> str:
    topics = draw.choices(list(TOPICS), k=300)
    write_table(file, ["message", "topic"], [[message(topic, draw), topic] for topic in topics])
    return "300 support tickets, each with a message and a topic"


def write_notes(folder: Path, draw: random.Random) -> str:
    folder.mkdir()
    for topic in TOPICS:
        lines = [message(topic, draw) + "\n" for _ in range(20)]
        (folder / f"{topic}.txt").write_text("".join(lines), encoding="utf-8")
    return "three text files, one for each client"


def write_meters(folder: Path, draw: random.Random) -> str:
    folder.mkdir()
    for name, usual_load in (("bakery", 12), ("office", 30), ("school", 55)):
        peak_hour = draw.randint(6, 15)
        rows = []
        for hour in range(24 * 40):
            daily = math.cos(2 * math.pi * (hour - peak_hour) / 24)
            temperature = 8 + 4 * math.cos(2 * math.pi * (hour - 15) / 24) + draw.gauss(0, 1)
            load = usual_load * (1 + 0.5 * daily + draw.gauss(0, 0.04))
            rows.append([FIRST_DAY + timedelta(hours=hour), round(temperature, 1), round(load, 2)])
        write_table(folder / f"{name}.csv", ["time", "temperature", "load"], rows)
    return "the hourly load of three buildings in 40 days, with a file for each"


def write_pumps(folder: Path, draw: random.Random, faults: Sequence[int] = range(100, 1000, 150)) -> str:
    """Write readings in which a pump vibrates for 50 minutes from each minute in `faults`."""
    folder.mkdir()
    for name, usual_pressure in (("north", 2.0), ("south", 3.5), ("west", 6.0)):
        rows = []
        for minute in range(1000):
            has_fault = any(begin <= minute < begin + 50 for begin in faults)
            demand = math.sin(minute / 12)
            pressure = usual_pressure * (1 + 0.1 * demand + draw.gauss(0, 0.01))
            current = 10 + 2 * demand + draw.gauss(0, 0.2)
            vibration = 1 + 0.2 * demand + (abs(draw.gauss(0.3, 0.3)) if has_fault else draw.gauss(0, 0.03))
            readings = [round(each, 3) for each in (pressure, current, vibration)]
            rows.append([FIRST_DAY + timedelta(minutes=minute), *readings, int(has_fault)])
        write_table(folder / f"{name}.csv", ["time", "pressure", "current", "vibration", "fault"], rows)
    return "a reading of three pumps for each of 1,000 minutes, with marked faults"


def message(topic: str, draw: random.Random) -> str:
    subject, problem = map(draw.choice, TOPICS[topic])
    return f"Hello, {subject} {problem}. My customer number is {draw.randint(1000, 9999)}."


def write_table(file: Path, header: Sequence[str], rows: Iterable[Sequence[object]]) -> None:
    with file.open("w", encoding="utf-8", newline="") as opened:
        csv.writer(opened).writerows([header, *rows])


WRITERS: dict[str, Callable[[Path, random.Random], str]] = {
    "patients.csv": write_patients,
    "tickets.csv": write_tickets,
    "notes": write_notes,
    "photos": write_photos,
    "meters": write_meters,
    "pumps": write_pumps,
    "new-pumps": partial(write_pumps, faults=[950]),
}


def main(folder: Path = Path()) -> None:
    for name, write in WRITERS.items():
        path = folder / name
        print(f"{name}: {'already exists; not changed' if path.exists() else write(path, random.Random(0))}")


if __name__ == "__main__":
    main()
