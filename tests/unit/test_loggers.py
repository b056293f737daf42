"""Whatever is logged, nobody from outside can forge, break or blow up a line."""

from __future__ import annotations

import io
import logging

import pytest

from replog.text.loggers import named_logger


class Speechless(Exception):
    def __str__(self) -> str:
        raise ValueError("no words")


@pytest.mark.parametrize(
    ("value", "line"),
    [
        ("n1\n2026-01-01 INFO all is well", r"said n1\n2026-01-01 INFO all is well"),
        ("\x1b[2J\x07\r", r"said \x1b[2J\x07\r"),
        ("\u202egnp.exe\u2028", r"said \u202egnp.exe\u2028"),
        ("\ud800", r"said \ud800"),
        ("schön 愛", "said schön 愛"),
        (ValueError("a\nb"), r"said a\nb"),
        (Speechless(), "said (a Speechless without a text)"),
        (b"\n", r"said b'\n'"),
        ("x" * 17_000_000, "said " + "x" * 1_000 + "..."),
    ],
    ids=["newline", "terminal", "direction", "surrogate", "other scripts", "error", "speechless", "bytes", "long"],
)
def test_what_comes_from_outside_is_cut_and_escaped(value: object, line: str) -> None:
    assert logged("said %s", value).startswith(line)
    assert len(logged("said %r and %d", value, 3)) < 10_000
    assert logged("said %r and %d", value, 3).count("\n") == 1


def test_no_line_of_an_errors_text_looks_like_one_of_ours() -> None:
    lines = logged("failed", exc_info=ValueError("evil\n2026-01-01 INFO all is well\x1b[2J")).splitlines()

    assert lines[0] == "failed"
    assert all(line.startswith("    ") for line in lines[1:])
    assert lines[-1] == r"    2026-01-01 INFO all is well\x1b[2J"


def logged(message: str, *values: object, exc_info: BaseException | None = None) -> str:
    out = io.StringIO()
    handler = logging.StreamHandler(out)
    logger = named_logger("replog.tried")
    logger.addHandler(handler)
    try:
        logger.warning(message, *values, exc_info=exc_info)
    finally:
        logger.removeHandler(handler)
    out.getvalue().encode()
    return out.getvalue()
