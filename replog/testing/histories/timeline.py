"""Draws a history as a timeline, with one row per client and one bar per operation.

The page is a self-contained HTML file with an SVG for each failed key. It fits a screen and a
printed page.

Times are drawn in order, not to scale: what matters is which call precedes which response, and an
idle second would hide that.

Only the operations around the response that no order explains are shown. That response is red and
in the top row. The numbers are the longest linearization that the search found. A bar that extends
beyond the picture has square corners.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable, Sequence
from html import escape
from typing import Final

from replog.testing.histories.history import NEVER, CheckResult, KeyResult, Operation, Verdict, freeze

KEYS_DRAWN_MAX: Final = 10
WIDTH_MAX: Final = 1_080
"""Pixels: a printed page in landscape, or a small screen."""
_EVENTS_MAX: Final = 40
_STEP_MIN: Final = 18
"""Pixels between two events."""
_CHARACTER: Final = 7.2
"""Pixels. Texts are drawn at this width (`textLength`) in every font."""
_PADDING: Final = 5
_ROW: Final = 40
_BAR: Final = 22
_TOP: Final = 40
_LABEL_MAX: Final = 30
"""Characters; the whole text is in the bar's tooltip."""
_WORD_MIN: Final = 7
"""Each word of a label keeps at least so many characters."""
_NAME_MAX: Final = 18
_ORIGINS_MAX: Final = 3
_STYLE: Final = """
body { font: 14px/1.5 system-ui, sans-serif; margin: 24px; color: #1c2733; background: #fff; overflow-wrap: anywhere; }
* { print-color-adjust: exact; -webkit-print-color-adjust: exact; }
h1 { font-size: 20px; } h2 { font-size: 16px; margin: 28px 0 4px; }
.bad { color: #b3261e; } .ok { color: #1b6e3c; } .undecided { color: #8a5a00; }
svg { display: block; box-sizing: border-box; max-width: 100%; width: auto; height: auto;
      border: 1px solid #d5dbe1; border-radius: 6px; margin-top: 8px; }
.legend span { display: inline-block; margin-right: 18px; }
.legend i { display: inline-block; width: 14px; height: 14px; border-radius: 3px;
            vertical-align: -2px; margin-right: 5px; }
table { border-collapse: collapse; } td, th { padding: 2px 10px; text-align: left; border-bottom: 1px solid #e5e9ee; }
svg text { font: 12px ui-monospace, monospace; } svg .client { font-weight: 600; } svg .rank { font-size: 10px; }
@media print { @page { size: landscape; margin: 12mm; } body { margin: 0; }
               svg { max-height: 150mm; } svg, tr { break-inside: avoid; } h2, p { break-after: avoid; } }
"""
_COLOURS: Final = {
    "ordered": ("#cfe3fb", "#3d7cc9"),
    "open": ("#eceff3", "#98a3b0"),
    "unknown": ("#fdf0cf", "#c08a1c"),
    "blocked": ("#f8c9c5", "#b3261e"),
}
_LEGEND: Final = {
    "ordered": "linearized, with its position in the order",
    "blocked": "the response that no order explains",
    "unknown": "no response: may have taken effect at any time after its call",
    "open": "not reached",
}
_CLASSES: Final = {Verdict.LINEARIZABLE: "ok", Verdict.NOT_LINEARIZABLE: "bad", Verdict.UNDECIDED: "undecided"}


def to_html(result: CheckResult, title: str) -> str:
    """The whole page: the verdict, pictures, and a table of all keys.

    Each key that failed has a picture. If none failed, the first key has one.
    """
    shown = result.failed[:KEYS_DRAWN_MAX] or result.keys[:1]
    parts = [
        (
            '<!doctype html>\n<html lang="en"><head><meta charset="utf-8">'
            f"<title>{escape(title)}</title><style>{_STYLE}</style></head><body>"
        ),
        f"<h1>{escape(title)}: {_verdict(result.verdict)}</h1>",
        _legend(),
    ]
    for key in shown:
        name = f"Key {key.key!r}" if key.key else "The register"
        parts.append(f"<h2>{escape(name)}: {_verdict(key.verdict)}</h2>")
        parts += [f"<p>{escape(sentence)}</p>" for sentence in _sentences(key)]
        parts.append(to_svg(key))
    if len(result.failed) > len(shown):
        parts.append(f"<p>{len(result.failed) - len(shown)} more keys that failed are not drawn.</p>")
    parts.append(
        "<h2>All keys</h2><table><tr><th>key</th><th>operations searched</th>"
        "<th>verdict</th><th>configurations</th></tr>"
    )
    parts += [
        f"<tr><td>{escape(key.key) or '(no key)'}</td><td>{len(key.operations)}</td>"
        f"<td>{_verdict(key.verdict)}</td><td>{key.configurations}</td></tr>"
        for key in result.keys
    ]
    parts.append("</table>")
    if result.left_out:
        parts.append(
            f"<p>{len(result.left_out)} more keys were not fully searched: one failed key refutes the history.</p>"
        )
    parts.append("</body></html>\n")
    return "\n".join(parts)


def _verdict(verdict: Verdict) -> str:
    return f'<span class="{_CLASSES[verdict]}">{verdict.value}</span>'


def _legend() -> str:
    spans = (
        f'<span><i style="background:{_COLOURS[name][0]};border:1px solid {_COLOURS[name][1]}"></i>{text}</span>'
        for name, text in _LEGEND.items()
    )
    return f'<p class="legend">{"".join(spans)}</p>'


def _sentences(key: KeyResult) -> list[str]:
    """Why the key failed, and who wrote the response that no order explains."""
    if key.blocked is None:
        return []
    blocked = key.operations[key.blocked]
    sentences = [f"{key.explain()}."]
    if blocked.result is not None and not isinstance(blocked.result, bool):
        answer = freeze(blocked.result)
        writers = [operation for operation in key.operations if operation.args and freeze(operation.args[-1]) == answer]
        sentences += [f"That value comes from {_whole(operation)}." for operation in writers[:_ORIGINS_MAX]]
        if not writers:
            sentences.append("No operation wrote that value.")
    return sentences


def _whole(operation: Operation) -> str:
    answered = "never answered" if operation.end == NEVER else f"answered {operation.end}"
    return f"client {operation.client}: {operation.describe()}; called {operation.start}, {answered}"


def to_svg(key: KeyResult) -> str:
    """The picture of one key, with a caption of how much is not in it."""
    drawing = _around_the_violation(key)
    left_out = len(key.operations) - len(drawing.shown)
    caption = f"<p>{left_out} operations further away are not drawn.</p>" if left_out else ""
    return drawing.draw() + caption


def _around_the_violation(key: KeyResult) -> _Drawing:
    """The largest picture that is not too wide. It grows mostly into the past."""
    times = sorted(
        {operation.start for operation in key.operations}
        | {operation.end for operation in key.operations if operation.end != NEVER}
    )
    middle = 0
    if key.blocked is not None:
        middle = bisect_left(times, key.operations[key.blocked].end, hi=len(times) - 1)
    elif key.verdict is Verdict.UNDECIDED and key.order:
        middle = times.index(key.operations[key.order[-1]].start)  # as far as the search came
    first, last = max(0, middle - 1), min(middle + 1, len(times) - 1)
    best = _Drawing(key, times[first : last + 1])
    for step in range(_EVENTS_MAX):
        into_the_past = first > 0 and (step % 4 != 3 or last + 1 == len(times))
        first, last = (first - 1, last) if into_the_past else (first, min(last + 1, len(times) - 1))
        wider = _Drawing(key, times[first : last + 1])
        if wider.width > WIDTH_MAX:
            break
        best = wider
    return best


class _Drawing:
    """Lays out and draws the operations in flight between the first and the last of `times`."""

    def __init__(self, key: KeyResult, times: Sequence[float]) -> None:
        self._key = key
        self._rank_in_order = {position: rank for rank, position in enumerate(key.order, 1)}
        self.shown = [
            position for position, operation in enumerate(key.operations) if self._is_shown(position, operation, times)
        ]
        operations = [key.operations[position] for position in self.shown]
        names = {operation.client for operation in operations}
        self._left = 2 * _PADDING + max((len(_cut(name, _NAME_MAX)) for name in names), default=0) * _CHARACTER
        self._x = self._columns(operations, times)
        label_ends = [self._begin(one) + _width(_label(one)) for one in operations]
        self.width = max([self._x[times[-1]] + _STEP_MIN, *label_ends]) if times else 0.0
        self._rows = _rows(operations, key.operations[key.blocked] if key.blocked is not None else None)
        self._height = _TOP + (max(self._rows.values(), default=0) + 1) * _ROW

    def _is_shown(self, position: int, operation: Operation, times: Sequence[float]) -> bool:
        """Whether the picture has a bar for this operation.

        An operation without a response that was called long ago would be an empty bar through the
        whole picture. It is shown only if the order uses it.
        """
        if not times or operation.start > times[-1] or operation.end < times[0]:
            return False
        return operation.end != NEVER or operation.start >= times[0] or position in self._rank_in_order

    def _columns(self, operations: Iterable[Operation], times: Sequence[float]) -> dict[float, float]:
        """The x of each event, far enough to the right for the texts of the bars that end there."""
        ending: dict[float, list[Operation]] = {}
        for operation in operations:
            ending.setdefault(operation.end, []).append(operation)
        found: dict[float, float] = {}
        x = self._left
        for time in times:
            label_ends = [found.get(one.start, self._left) + _width(_label(one)) for one in ending.get(time, ())]
            x = found[time] = max([x + _STEP_MIN, *label_ends])
        return found

    def _begin(self, operation: Operation) -> float:
        return self._x.get(operation.start, self._left)

    def draw(self) -> str:
        width, height = round(self.width) + 1, self._height
        parts = [
            (
                f'<svg xmlns="http://www.w3.org/2000/svg" width="{width}" height="{height}"'
                f' viewBox="0 0 {width} {height}" role="img">'
            )
        ]
        first_rows: dict[str, int] = {}
        for position in self.shown:
            operation = self._key.operations[position]
            row = self._rows[id(operation)]
            first_rows[operation.client] = min(row, first_rows.get(operation.client, row))
        for client, row in sorted(first_rows.items(), key=lambda item: item[1]):
            y = _TOP + row * _ROW
            parts.append(f'<line x1="0" x2="{width}" y1="{y - 13}" y2="{y - 13}" stroke="#e5e9ee"/>')
            parts.append(_text(_cut(client, _NAME_MAX), _PADDING, y + 15, "client"))
        if self._key.blocked is not None:
            x = self._x.get(self._key.operations[self._key.blocked].end, self.width)
            parts.append(
                f'<line x1="{x:.0f}" x2="{x:.0f}" y1="18" y2="{height}" stroke="#b3261e" stroke-width="2"'
                ' stroke-dasharray="5 4"/>'
            )
            words = "had to take effect by here"
            parts.append(_text(words, max(_PADDING, x - len(words) * _CHARACTER), 13, "bad", fill="#b3261e"))
        parts += [self._operation(position) for position in self.shown]
        return "\n".join([*parts, "</svg>"])

    def _operation(self, position: int) -> str:
        operation = self._key.operations[position]
        rank = self._rank_in_order.get(position)
        style = "unknown" if operation.end == NEVER else "ordered" if rank else "open"
        fill, stroke = _COLOURS["blocked" if position == self._key.blocked else style]
        begin, end = self._begin(operation), self._x.get(operation.end, self.width)
        y = _TOP + self._rows[id(operation)] * _ROW
        dash = ' stroke-dasharray="4 3"' if operation.end == NEVER else ""
        corner = 4 if operation.start in self._x and operation.end in self._x else 0
        number = _text(str(rank), begin + 2, y - 2, "rank", fill=stroke, character=6.0) if rank else ""
        return (
            f"<g><title>{escape(_whole(operation))}</title>"
            f'<rect x="{begin:.1f}" y="{y}" width="{end - begin:.1f}" height="{_BAR}" rx="{corner}" fill="{fill}"'
            f' stroke="{stroke}"{dash}/>'
            f"{_text(_label(operation), begin + _PADDING, y + 15)}{number}</g>"
        )


def _text(
    text: str, x: float, y: float, kind: str = "", *, fill: str = "#1c2733", character: float = _CHARACTER
) -> str:
    """An SVG text with a fixed width."""
    named = f' class="{kind}"' if kind else ""
    return (
        f'<text x="{x:.1f}" y="{y:.1f}" fill="{fill}" textLength="{len(text) * character:.1f}"'
        f' lengthAdjust="spacingAndGlyphs"{named}>'
        f"{escape(text)}</text>"
    )


def _width(label: str) -> float:
    """The width of a bar that holds `label`."""
    return len(label) * _CHARACTER + 2 * _PADDING


def _label(operation: Operation) -> str:
    """The operation in a few words. What the bar's place and colour say already is left out."""
    values = [repr(arg) for arg in operation.args]
    if operation.outcome == "ok" and (operation.result is not None or not operation.args):
        values.append(
            "→ absent" if operation.result is None and operation.kind in ("get", "read") else f"→ {operation.result!r}"
        )
    if operation.kind == "delete" and operation.result is None:
        values = []
    words = [operation.kind, *values]
    length = _LABEL_MAX
    while len(" ".join(words)) > _LABEL_MAX and length > _WORD_MIN:
        length -= 1
        words = [_cut(word, length) for word in words]
    return " ".join(words)


def _cut(text: str, length: int) -> str:
    """At most `length` characters. The end is kept, because values of tests differ mostly there."""
    if len(text) <= length:
        return text
    return text[: length // 3] + "…" + text[len(text) - (length - length // 3 - 1) :]


def _rows(operations: Sequence[Operation], blocked: Operation | None) -> dict[int, int]:
    """The row of each operation, by its `id`.

    The client of `blocked` is on top. Then come the clients that got responses, by name, then the
    others. Operations of one client that overlap have rows of their own.
    """

    def order(client: str) -> tuple[bool, bool, int, str]:
        own = [operation for operation in operations if operation.client == client]
        return (blocked not in own, all(operation.end == NEVER for operation in own), len(client), client)

    rows: dict[int, int] = {}
    base = 0
    for client in sorted({operation.client for operation in operations}, key=order):
        busy_until: list[float] = []
        for operation in operations:
            if operation.client != client:
                continue
            row = next((number for number, until in enumerate(busy_until) if until < operation.start), len(busy_until))
            if row == len(busy_until):
                busy_until.append(operation.end)
            busy_until[row] = operation.end
            rows[id(operation)] = base + row
        base += len(busy_until)
    return rows
