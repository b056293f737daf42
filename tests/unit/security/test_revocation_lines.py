"""A line that may name more certificates than are read is refused, never half applied."""

import pytest

from replog.security.trust import RevocationListError, read_revoked

ONE, TWO = "5C0F" * 8, "7A1B" * 8


@pytest.mark.parametrize("line", ["1000, 1001", "1000 1001", "0A1B;0A1C", f"{ONE} laptop, {TWO} phone"])
def test_a_second_serial_is_not_taken_for_a_comment(tmp_path, line):
    (tmp_path / "revoked.txt").write_text(line)

    with pytest.raises(RevocationListError, match="line 1"):
        read_revoked(str(tmp_path / "revoked.txt"))


@pytest.mark.parametrize("comment", ["2026-12-01", "added by ada", f"replaced by {TWO}", f"# laptop, {TWO}", "1001"])
def test_a_comment_may_have_numbers(tmp_path, comment):
    (tmp_path / "revoked.txt").write_text(f"{ONE} {comment}")

    assert list(read_revoked(str(tmp_path / "revoked.txt"))) == [ONE]
