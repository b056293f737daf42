"""What a timeline says about an entry, and how it is encoded."""

import pytest

from replog import history
from replog.errors import MalformedMessage
from replog.history import NO_STAMP, STARTS_MAX, History, Presence, Stamp, TermStart, Timeline

PARENT, CHILD = History(id="a" * 32), History(id="b" * 32, parent="a" * 32, epoch=1)
TIMELINE = Timeline(
    starts=(Stamp(10, 2, 22), Stamp(20, 4, 0), Stamp(30, 6, 66)), last_index=39, histories=((10, PARENT), (30, CHILD))
)


@pytest.mark.parametrize(
    ("entry", "found"),
    [
        (NO_STAMP, Presence.HELD),
        (Stamp(19, 2, 22), Presence.HELD),
        (Stamp(19, 2, 0), Presence.HELD),
        (Stamp(25, 4, 44), Presence.HELD),
        (Stamp(39, 6, 66), Presence.HELD),
        (Stamp(40, 6, 66), Presence.BEYOND),
        (Stamp(50, 7, 77), Presence.BEYOND),
        (Stamp(20, 2, 22), Presence.REPLACED),
        (Stamp(25, 5, 55), Presence.REPLACED),
        (Stamp(50, 4, 44), Presence.REPLACED),
        (Stamp(5, 3, 33), Presence.REPLACED),
        (Stamp(15, 2, 23), Presence.CLASH),
        (Stamp(99, 6, 67), Presence.CLASH),
        (Stamp(5, 1, 11), Presence.UNKNOWN),
        (Stamp(5, 2, 22), Presence.UNKNOWN),
    ],
)
def test_an_entry_is_found_by_index_term_and_nonce(entry, found):
    assert TIMELINE.find(entry) is found


def test_a_prefix_has_the_history_of_its_own_last_entry():
    assert (TIMELINE.history, TIMELINE.upto(29).history, TIMELINE.upto(9).history) == (CHILD, PARENT, None)
    assert TIMELINE.upto(29).find(Stamp(30, 6, 66)) is Presence.BEYOND


def test_only_the_latest_terms_are_kept_but_the_history_is():
    timeline = Timeline()
    for term in range(1, 3 * STARTS_MAX):
        timeline = timeline.with_term(Stamp(term, term, term), PARENT)
    assert (len(timeline.starts), timeline.histories) == (STARTS_MAX, ((1, PARENT),))
    assert history.decode(history.encode(timeline), Timeline) == timeline


@pytest.mark.parametrize(
    "data", [b"", b"\xff", b"[]", b'{"nonce":-1}', b'{"history":{"id":"\\u001b[2J"}}', b"[" * 9999]
)
def test_invalid_json_is_malformed(data):
    with pytest.raises(MalformedMessage):
        history.decode(data, TermStart)
