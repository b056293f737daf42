"""The picture of a history: what broke is seen first, and all of it can be read, on paper too."""

from __future__ import annotations

import dataclasses
import io
import random
import re
from pathlib import Path

import pytest

from replog.testing.command import main
from replog.testing.histories.history import Operation, dump
from replog.testing.histories.linearizability import check
from replog.testing.histories.timeline import WIDTH_MAX, to_html
from tests.unit.testing.histories.histories import concurrent_history, hard_history

BAR = re.compile(r"""<g><title>client ([^:]*):.*?</title><rect x="([\d.]+)" y="(\d+)" width="([\d.]+)" .*?/>"""
                 r"""<text x="([\d.]+)" .*?textLength="([\d.]+)".*?>(.*?)</text>""")  # fmt: skip


def refuted_history(seed: int, *, unknown_rate: float = 0.1) -> list[Operation]:
    """A long one with a value near its end that had been overwritten long before."""
    history = concurrent_history(random.Random(seed), operations=300, clients=6, values=0, unknown_rate=unknown_rate)
    history.sort(key=lambda operation: operation.start)
    late = max(
        position
        for position, operation in enumerate(history[:-10])
        if operation.kind == "get" and operation.outcome == "ok"
    )
    history[late] = dataclasses.replace(history[late], result="0.0")
    return [Operation(client="0", key="k", kind="put", args=("0.0",), start=-2, end=-1), *history]


def test_the_operation_that_breaks_a_history_is_drawn_with_the_reason(tmp_path: Path) -> None:
    file, picture = tmp_path / "h.jsonl", tmp_path / "h.html"
    history = [
        Operation(client="a", key="x", kind="put", args=("v",), start=0, end=1),
        Operation(client="b", key="x", kind="get", result="<w>", start=2, end=3),
    ]
    file.write_text("".join(dump(history)))

    code = main(["check", str(file), "--html", str(picture)], io.StringIO())

    drawn = picture.read_text()
    assert code == 1
    assert (
        "no order explains the response that client b got between 2 and 3: get() -&gt; &#x27;&lt;w&gt;&#x27;" in drawn
    )
    assert "the state could only be &#x27;v&#x27;" in drawn
    assert "No operation wrote that value" in drawn
    assert drawn.index(">b</text>") < drawn.index(">a</text>"), "the client that was told so is on top"
    assert "<w>" not in drawn


def test_the_refuted_key_comes_before_all_others() -> None:
    sound = [Operation(client="a", key=key, kind="put", args=(1,), start=0, end=1) for key in "abcxyz"]
    wrong = Operation(client="a", key="m", kind="get", result=1, start=2, end=3)

    page = to_html(check([*sound, wrong]), "h")

    assert re.findall("<h2>(.*?):", page) == ["Key &#x27;m&#x27;"]
    assert re.findall("<tr><td>(.*?)</td>", page)[0] == "m"


@pytest.mark.parametrize("seed", range(4))
def test_every_text_fits_its_bar_every_client_has_a_bar_and_the_page_is_wide_enough(seed: int) -> None:
    page = to_html(check(refuted_history(seed), configurations_max=100_000), "h")

    width = float(re.findall('<svg .*? width="(\\d+)"', page)[0])
    bars = BAR.findall(page)
    assert len(bars) > 8
    assert width <= WIDTH_MAX + 1
    for _, left, _, bar_width, text_left, text_width, _ in bars:
        assert float(left) < float(text_left)
        assert float(text_left) + float(text_width) < float(left) + float(bar_width) + 0.2
        assert float(left) + float(bar_width) <= width + 0.2
    assert set(re.findall('class="client">(.*?)<', page)) == {client for client, *_ in bars}


def test_histories_that_hold_or_are_undecided_are_drawn_too() -> None:
    assert "undecided" in to_html(check(hard_history("k"), configurations_max=5_000), "h")
    assert BAR.search(to_html(check([Operation(client="a", key="x", kind="get", start=0, end=0)]), "h"))
