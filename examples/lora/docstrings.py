"""Texts that every Python installation has: the docstrings of the standard library, by subject.

A text is the first paragraph of the docstring of a class or function. Its label is the subject of the module,
which is roughly its chapter in Python's manual.
"""

from __future__ import annotations

import ast
import random
import sysconfig
from functools import cache
from pathlib import Path

__all__ = ["SUBJECTS", "labelled", "of_one_subject", "read"]

SUBJECTS = {
    "concurrency": "asyncio concurrent multiprocessing threading",
    "debugging": "bdb doctest pdb pydoc traceback unittest",
    "files": "_pyio bz2 configparser gzip lzma os pathlib shutil tarfile tempfile zipfile",
    "internet": "email http imaplib smtplib urllib wsgiref",
    "language": "ast contextlib enum functools importlib inspect typing",
    "numbers": "_pydatetime _pydecimal calendar datetime fractions random statistics",
}


@cache
def read(modules: str) -> list[str]:
    """Return the first paragraphs of all docstrings in modules of the standard library, shuffled."""
    library, found = Path(sysconfig.get_path("stdlib")), set()
    for name in modules.split():
        for file in [*library.glob(f"{name}.py"), *library.glob(f"{name}/**/*.py")]:
            for node in ast.walk(ast.parse(file.read_bytes())):
                if isinstance(node, ast.ClassDef | ast.FunctionDef | ast.AsyncFunctionDef):
                    paragraph, _, _ = (ast.get_docstring(node) or "").partition("\n\n")
                    found.add(" ".join(paragraph.split()))
    texts = sorted(text for text in found if text.count(" ") >= 4)
    return random.Random(0).sample(texts, len(texts))


def labelled(client: int) -> tuple[list[str], list[str]]:
    """Return a client's 25 texts of each subject, and their subjects."""
    own = {subject: read(modules)[25 * client :][:25] for subject, modules in SUBJECTS.items()}
    return [text for texts in own.values() for text in texts], [
        subject for subject in own for _ in own[subject]
    ]


def of_one_subject(client: int) -> list[str]:
    """Return 40 texts of the subject that only this client has."""
    return read(list(SUBJECTS.values())[client])[:40]
