"""`roleml predict`: applies the model of a finished run to new samples."""

from __future__ import annotations

import argparse
import shutil
import sys
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from tempfile import SpooledTemporaryFile
from typing import IO, TYPE_CHECKING, Any

from roleml.cli.stored_model import add_model_flags, add_run_argument, find_run, load_model, usage_errors
from roleml.shared.paths import is_dir, is_file
from roleml.shared.printable import join_values, printable, write_rows
from roleml.shared.usage import CommandError

if TYPE_CHECKING:
    from roleml.library.prediction.predictor import Predictor


DESCRIPTION = """\
Predict with the model of a finished run, as in 'roleml predict last new.csv'. New samples are prepared
as in training, and need no labels. The output is CSV, with a line for each row or image. No code runs
that only the run's folder names, so a custom model needs --model again, or at a site --trust-code."""

EXIT_CODES = "exit codes: 0 success; 2 usage error, or the run or the samples cannot be read"

#: Longer output waits in a temporary file until it is complete.
_MEMORY_BYTES = 8_000_000


def register(commands: Any) -> None:
    """Add `predict` to the command line."""
    parser = commands.add_parser(
        "predict",
        help="apply the model of a run to new samples",
        usage="%(prog)s RUN DATA [options]",
        description=DESCRIPTION,
        epilog=EXIT_CODES,
    )
    add = parser.add_argument
    add_run_argument(parser)
    add("sources", metavar="DATA", nargs="+", help="tables, image files, or folders of images")
    add("--proba", action="store_true", help="add a column with the probability of each class")
    add("--id", metavar="COLUMN", help="column of the tables to print instead of the number of the row")
    add(
        "--latest",
        type=int,
        metavar="N",
        help="answer only for the latest N rows of each series, and read only the end of a log",
    )
    add_model_flags(parser)
    parser.set_defaults(run=run)


def run(arguments: argparse.Namespace) -> int:
    """Print the predictions, and return the exit code. After an error, none are printed."""
    with SpooledTemporaryFile(
        _MEMORY_BYTES, "w+", encoding="utf-8", errors="surrogateescape", newline=""
    ) as file:
        _write(arguments, file)
        file.seek(0)
        shutil.copyfileobj(file, sys.stdout)
    return 0


def _write(arguments: argparse.Namespace, file: IO[str]) -> None:
    from roleml.runs.finding import LAST

    folder = find_run(arguments)
    with usage_errors(folder):
        predictor = load_model(folder, arguments)
        if arguments.proba and not predictor.classes:
            raise CommandError("--proba needs a run with classes")
        classes = predictor.classes if arguments.proba else ()
        samples = [predictor._with_latest(source, arguments.latest) for source in arguments.sources]
        if predictor.answers_by_row:
            write_rows(
                file,
                _series_lines(predictor, zip(arguments.sources, samples, strict=True), classes, arguments.id),
            )
        else:
            write_rows(file, [["file", arguments.id or "row", "prediction", *classes]])
            write_rows(file, _lines(predictor, arguments.sources, arguments.proba, arguments.id))
    if arguments.folder == LAST:  # a training that was refused leaves no run, so this may be an earlier one
        print(f"using the model from {folder}", file=sys.stderr)


def _lines(predictor: Predictor, sources: list[str], proba: bool, column: str | None) -> Iterator[list[Any]]:
    for source in sources:
        images = _images(Path(source)) if predictor.preparation and predictor.preparation.of_files else []
        if column and (images or not is_file(Path(source))):
            raise CommandError(f"--id names a column, but {source} is not the file of a table")
        found: Iterator[tuple[Any, Any]]
        if predictor.gives_answers:
            found = ((answer, None) for answer in predictor.predict(Path(source)))
        else:
            blocks = predictor.score_blocks(images or source)
            found = (pair for scores in blocks for pair in zip(predictor.decide(scores), scores, strict=True))
        ids = None if images else _row_names(predictor, Path(source), column)
        for at, (prediction, row) in enumerate(found):
            place = [images[at], 1] if images else [source, at + 1 if ids is None else ids[at]]
            shares = [f"{each:.6g}" for each in row.ravel()] if proba and row is not None else []
            yield [*place, _as_cell(prediction), *shares]


def _row_names(predictor: Predictor, path: Path, column: str | None) -> Sequence[object] | None:
    """Return the cell or the number of each row that gets a prediction, or None to count the predictions."""
    from roleml.library.prediction.row_names import numbers_of_good_rows

    if column:
        return predictor.cells(path, column)
    rows = numbers_of_good_rows(path, predictor._reading_options()) if is_file(path) else None
    return None if rows is None else [row + 1 for row in rows]


def _series_lines(
    predictor: Predictor, sources: Iterable[tuple[str, Any]], classes: Sequence[Any], column: str | None
) -> Iterator[list[Any]]:
    """Yield the heading and the answers of a model of windows or of reconstruction. Rows count from 1.

    `sources` has each path with the samples that the predictor gets for it.
    """
    from roleml.library.prediction.row_names import cells_by_row

    assert predictor.preparation is not None
    schema = predictor.preparation.schema
    has_heading = False
    for source, samples in sources:
        if column and not is_file(Path(source)):
            raise CommandError(f"--id names a column, but {source} is not the file of a table")
        ids: dict[int, str] = {}
        for answers, scores in predictor.answer_blocks(samples):
            rows = [answer["row"] for answer in answers]
            if column and not ids.keys() >= set(rows):
                ids = cells_by_row(Path(source), predictor._reading_options(), column, min(rows))
            for at, answer in enumerate(answers):
                cells = {"file": source, **answer, "row": ids[rows[at]] if column else rows[at] + 1}
                if schema.horizon and len(schema.target) > 1 and scores is not None:
                    del cells["prediction"]
                    cells |= zip(_forecast_headings(schema.target), scores[at].T.tolist(), strict=True)
                if not has_heading:
                    yield ["file", column or "row", *list(cells)[2:], *classes]
                    has_heading = True
                shares = (
                    [f"{each:.6g}" for each in scores[at].ravel()] if classes and scores is not None else []
                )
                yield [*map(_as_cell, cells.values()), *shares]
    if not has_heading:  # the latest rows end no window
        results = _forecast_headings(schema.target) if schema.horizon else ["prediction"]
        if schema.reconstructs:
            results = ["score", "threshold", "anomaly"]
        yield ["file", column or "row", "series", "time", *results, *classes]


def _forecast_headings(targets: Sequence[str]) -> list[str]:
    return [f"prediction {name}" for name in targets] if len(targets) > 1 else ["prediction"]


def _as_cell(value: Any) -> Any:
    """Return a value for the CSV output, where a list is one cell."""
    if value is None:
        return ""
    return join_values(value) if isinstance(value, list) else value


def _images(path: Path) -> list[Path]:
    """Return the image files that a path stands for, and warn of the other files in a folder."""
    from roleml.library.data.common.folder_layout import files_in
    from roleml.library.data.common.strings import some
    from roleml.library.data.image_files.pixels import is_image  # needs Pillow

    if not is_dir(path):
        return [path] if is_image(path) else []
    files = files_in(path)
    if not (images := list(filter(is_image, files))):
        raise CommandError(f"there are no images in {path}")
    if others := [file for file in files if not is_image(file)]:
        print(printable(f"skipped, as Pillow cannot read them: {some(others, 3)}"), file=sys.stderr)
    return images
