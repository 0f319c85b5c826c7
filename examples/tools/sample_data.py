"""Write the invented data that the manual uses into the working directory.

    python examples/tools/sample_data.py

Files and folders that already exist are left as they are. Drawing the photos needs Pillow.
"""

from __future__ import annotations

import csv
import random
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path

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
}


def main(folder: Path = Path()) -> None:
    for name, write in WRITERS.items():
        path = folder / name
        print(f"{name}: {'already exists; not changed' if path.exists() else write(path, random.Random(0))}")


if __name__ == "__main__":
    main()
