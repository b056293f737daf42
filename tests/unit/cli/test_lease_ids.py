"""A mistyped lease ID never names another lease."""

import pytest
import typer

from replog.cli.kv import lease_of


@pytest.mark.parametrize(
    ("text", "lease"),
    [("10", 10), (" 10\n", 10), ("-10", -10), ("0x10", 16), ("-0XfF", -255), ("0x0000000000000010", 16), (0, 0)],
)
def test_decimal_and_prefixed_hexadecimal_are_read(text, lease):
    assert lease_of(text) == lease


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        *(
            (text, "is not a number")
            for text in ("1_0", "0x1_0", "0x_10", "\u0661\u0660", "1e1", "1.0", "", "694d77aa")
        ),
        ("0000000000000010", "from etcdctl with 0x"),
        (str(2**63), "out of range"),
    ],
)
def test_anything_else_is_refused_with_its_cause(text, cause):
    with pytest.raises(typer.BadParameter, match=cause):
        lease_of(text)
