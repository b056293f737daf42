"""The frozen encoding of what cluster version 10 adds to a claim and to the hard state."""

from replog import history
from replog.history import HistoryRecord
from replog.replica.claims import Claim
from replog.transport.fields import ProgressBounds, anywhere, check_claim

FROZEN = b'"addresses":[["a","10.0.0.1:7000"],["b","b:7000"]],"is_duplicate":true'


def test_the_bytes_do_not_change():
    claim = Claim(node="a", incarnation=1, addresses=(("a", "10.0.0.1:7000"), ("b", "b:7000")), is_duplicate=True)
    assert FROZEN in history.encode(claim)
    assert history.decode(b'{"node":"a","incarnation":1,%b}' % FROZEN, Claim) == claim


def test_the_hard_state_has_the_new_fields_only_where_they_are_set():
    record = HistoryRecord(is_duplicate=True, forwarded=("a:1", "b:2"))
    assert history.encode(record).endswith(b'"claimants":[],"is_duplicate":true,"forwarded":["a:1","b:2"]}')
    assert history.decode(history.encode(record), HistoryRecord) == record
    assert history.encode(HistoryRecord()).endswith(b'"claimants":[]}')


def test_an_address_that_cannot_be_dialled_is_ignored():
    claim = Claim(node="a", incarnation=1, addresses=(("a", "a:7000"), ("b", "no port"), ("\n", "c:7000")))
    assert check_claim(claim, "a", ProgressBounds(anywhere)).addresses == (("a", "a:7000"),)
