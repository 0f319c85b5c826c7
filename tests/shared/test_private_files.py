"""Files that only their owner may read."""

from __future__ import annotations

import pytest

from roleml.shared.private_files import (
    access_list_admits_others,
    create_private_folder,
    is_private,
    make_private,
)

USER = "S-1-5-21-1-2-3-1001"


def test_a_file_and_a_new_folder_become_private_and_stay_usable(tmp_path):
    file = tmp_path / "key"
    file.write_text("secret")
    make_private(file)
    create_private_folder(tmp_path / "site" / "keys")
    (tmp_path / "site" / "keys" / "other").write_text("")
    assert is_private(file)
    assert is_private(tmp_path / "site" / "keys")
    assert file.read_text() == "secret"


def test_an_existing_folder_keeps_its_rights(tmp_path):
    folder = tmp_path / "shared"
    folder.mkdir()
    folder.chmod(0o755)
    was_private = is_private(folder)
    create_private_folder(folder)
    assert is_private(folder) == was_private


def test_a_missing_file_is_an_error(tmp_path):
    for function in (make_private, is_private):
        with pytest.raises(FileNotFoundError, match="absent"):
            function(tmp_path / "absent")


@pytest.mark.parametrize(
    ("access_list", "admits_others"),
    [
        (f"D:P(A;;FA;;;{USER})(A;;FA;;;SY)(A;;FA;;;BA)", False),
        (f"D:AI(A;OICIID;FA;;;SY)(A;OICIID;FA;;;BA)(A;OICIID;FA;;;{USER})", False),
        (f"D:(D;;FA;;;WD)(A;;FA;;;{USER})", False),
        (f"D:(A;OICIIO;GA;;;BU)(A;;FA;;;{USER})", False),
        ("D:P", False),
        ("D:AI(A;ID;FA;;;BA)(A;ID;FA;;;SY)(A;ID;0x1200a9;;;BU)(A;ID;0x1301bf;;;AU)", True),
        (f"D:(A;;FA;;;{USER})(A;CIOI;FR;;;{USER}0)", True),
        ('D:(XA;;FR;;;WD;(@User.Title == "nurse"))', True),
        ("D:NO_ACCESS_CONTROL", True),
        ("", True),
    ],
)
def test_an_access_list_is_private_if_it_admits_only_the_user_and_administrators(access_list, admits_others):
    assert access_list_admits_others(access_list, USER) == admits_others
