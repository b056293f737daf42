"""The frozen encoding of the samples that cluster version 6 adds to a claim."""

from replog import history
from replog.config import ClusterConfig
from replog.history import Stamp
from replog.replica.claims import Claim, Sample
from replog.replica.log.sampling import checksum
from replog.storage.entry_frames import EntryFrameCodec
from replog.types import EntryKind

FROZEN = b'"samples":[[[7,2,99],[1962183716]]]'


def test_the_bytes_do_not_change():
    entry = EntryFrameCodec.of(ClusterConfig()).encode(7, 2, EntryKind.COMMAND, [b"x=1"], 2**32 + 1234)
    claim = Claim(node="a", incarnation=1, samples=(Sample(Stamp(7, 2, 99), (checksum(entry),)),))
    assert FROZEN in history.encode(claim)
    assert history.decode(b'{"node":"a","incarnation":1,%b}' % FROZEN, Claim) == claim
