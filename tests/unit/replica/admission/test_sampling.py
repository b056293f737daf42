"""Samples of equal logs agree, wherever their entries are read from."""

from unittest.mock import patch

import pytest

from tests.unit.replica.admission.test_admission import of_version


@pytest.mark.parametrize("fault", ["none", "evicted", "corrupt payload", "corrupt frame"])
def test_only_verified_entries_are_sampled(fault):
    cluster = of_version(5)
    cluster.elect()
    cluster.propose("n1", b"x")
    cluster.tick(3)
    one, other = cluster["n1"].replica, cluster["n2"].replica
    (expected,) = other.admission.claims.sampler.samples_for(one.admission.claims.claim("n2"))
    cached = one.log.in_memory(one.core.last_index)
    if fault == "evicted":
        one.log.read_again()
        one.admission.claims.sampler._storage = one.storage
    elif fault == "corrupt payload":
        cached.payloads[-1] = b"y"
    elif fault == "corrupt frame":
        cached.buffer = cached.buffer[:-1] + bytes([cached.buffer[-1] ^ 1])

    (found,) = one.admission.claims.sampler.samples_for(other.admission.claims.claim("n1"))

    assert len(expected.checksums) == one.core.last_index
    assert found == (expected._replace(checksums=()) if fault == "corrupt frame" else expected)


def test_a_peer_that_keeps_dialling_costs_one_read_of_a_large_entry():
    cluster = of_version(5)
    cluster.elect()
    cluster.propose("n1", bytes(100_000))
    cluster.tick(3)
    sampler, peer = cluster["n1"].replica.admission.claims.sampler, cluster["n2"].replica.admission.claims.claim("n1")

    with patch.object(sampler, "_read", wraps=sampler._read) as read:
        ((sample,),) = {sampler.samples_for(peer) for _ in range(10)}

    assert len(sample.checksums) == read.call_count > 0
