from __future__ import annotations

import logging
from pathlib import Path

import numpy as np
import pytest
from PIL import Image

from roleml.library.data.images import ImageFolderDataset, images
from roleml.library.data.splits.partition import count_labels

COLOURS = {"blue": (0, 0, 255), "green": (0, 255, 0), "red": (255, 0, 0)}


def paint(folder: Path, count: int = 10, **sizes: tuple[int, int]) -> Path:
    """Write images with a single colour, in a folder for each colour."""
    for name, colour in COLOURS.items():
        (folder / name).mkdir(parents=True)
        for number in range(count):
            Image.new("RGB", sizes.get(name, (40, 30)), colour).save(folder / name / f"{number}.png")
    return folder


def test_an_image_is_an_array_and_its_label_the_position_of_its_class(tmp_path: Path) -> None:
    dataset = ImageFolderDataset(paint(tmp_path), size=8)
    assert dataset.classes == ["blue", "green", "red"]
    for (pixels, label), (again, _) in zip(list(dataset), list(dataset), strict=True):  # the second is cached
        assert (pixels.dtype, pixels.shape) == (np.float32, (3, 8, 8))
        assert (pixels == np.array(COLOURS[dataset.classes[label]]).reshape(3, 1, 1) / 255).all()
        assert (pixels == again).all()
    assert ImageFolderDataset(tmp_path, size=8, grey=True)[0][0].shape == (1, 8, 8)


def test_a_fifth_of_each_class_is_for_testing(tmp_path: Path) -> None:
    paint(tmp_path)
    train, test = ImageFolderDataset(tmp_path), ImageFolderDataset(tmp_path, "test")
    assert (count_labels(train.y), count_labels(test.y)) == ({0: 8, 1: 8, 2: 8}, {0: 2, 1: 2, 2: 2})
    assert not set(train.files) & set(test.files)


def test_folders_for_training_and_testing_are_used_as_they_are(tmp_path: Path) -> None:
    paint(tmp_path / "train", count=3)
    paint(tmp_path / "test", count=2)
    assert [len(ImageFolderDataset(tmp_path, part)) for part in ("train", "test")] == [9, 6]


@pytest.mark.parametrize("alpha", [None, 0.1])
def test_the_shares_of_the_clients_contain_all_images(tmp_path: Path, alpha: float | None) -> None:
    paint(tmp_path)
    for part in ("train", "test"):
        shares = [ImageFolderDataset(tmp_path, part, client, 3, alpha=alpha) for client in range(3)]
        files = [file for share in shares for file in share.files]
        assert sorted(files) == sorted(ImageFolderDataset(tmp_path, part).files)


def test_photos_are_turned_upright_and_cropped_to_their_centre(tmp_path: Path) -> None:
    (tmp_path / "all").mkdir()
    pixels = np.zeros((8, 24, 3), np.uint8)
    pixels[:, 8:12], pixels[:, 12:16] = COLOURS["red"], COLOURS["blue"]
    exif = Image.Exif()
    exif[0x0112] = 6  # the camera was turned, so the left side of the pixels is the top of the photo
    for number in range(2):
        Image.fromarray(pixels).save(tmp_path / "all" / f"{number}.png", exif=exif)
    photo, _ = ImageFolderDataset(tmp_path, size=8)[0]
    assert photo[0, 0].tolist() == photo[2, 7].tolist() == [1.0] * 8
    assert photo[2, 0].tolist() == photo[0, 7].tolist() == [0.0] * 8


def test_files_that_are_not_images_are_left_out_and_reported(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    paint(tmp_path)
    (tmp_path / "red" / "photo.xyz").touch()
    (tmp_path / "red" / ".hidden").touch()
    with caplog.at_level(logging.WARNING, "roleml.images"):
        assert len(ImageFolderDataset(tmp_path)) == 24
    assert caplog.messages == [f"{tmp_path} has files that Pillow cannot read, which were skipped: 1 .xyz"]


def test_a_file_that_cannot_be_read_is_named(tmp_path: Path) -> None:
    paint(tmp_path)
    for file in tmp_path.rglob("*.png"):
        file.write_bytes(file.read_bytes()[:60])
    with pytest.raises(ValueError, match=r"none of the images can be read: .*blue/0\.png \(damaged\)"):
        ImageFolderDataset(tmp_path)


def test_mistakes_are_explained(tmp_path: Path) -> None:
    with pytest.raises(FileNotFoundError, match="there is no folder"):
        ImageFolderDataset(tmp_path / "photos")
    (tmp_path / "photos" / "cat").mkdir(parents=True)
    (tmp_path / "photos" / "cat" / "1.xyz").touch()
    with pytest.raises(ValueError, match=r"such as photos/cat/1\.jpg; Pillow cannot read .*1 \.xyz"):
        ImageFolderDataset(tmp_path / "photos")
    paint(tmp_path / "colours")
    with pytest.raises(ValueError, match="has images of 'green', which is not in 'classes'"):
        ImageFolderDataset(tmp_path / "colours", classes=["blue", "red"])


def test_batches_of_the_training_set_have_a_new_order_in_each_pass(tmp_path: Path) -> None:
    paint(tmp_path)
    training = images(tmp_path, batch_size=24, size=8)
    (first,), (second,) = list(training), list(training)
    assert first[0].shape == (24, 3, 8, 8)
    assert first[1].tolist() != second[1].tolist()
    ((_, labels),) = images(tmp_path, part="test", size=8)
    assert labels.tolist() == [0, 0, 1, 1, 2, 2]
