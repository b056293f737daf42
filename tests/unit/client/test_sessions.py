"""The numbering of a client's commands."""

import pytest

from replog.client.requests import ProposeCall
from replog.client.sessions import NumberedBatch, SessionSource
from replog.errors import OutcomeUnknown, ProposalTooLarge
from replog.rpc import client_pb2 as pb


def numbers_for(batch: NumberedBatch, count: int) -> list[int]:
    batch.fill(request := pb.Propose(commands=[b""] * count))
    return [*range(request.first_number, request.first_number + count)]


def test_the_rest_of_a_batch_shares_no_number_with_the_next_one_in_a_new_session() -> None:
    sessions = SessionSource(lambda: 0.0, iter((1, 2)).__next__)
    batch = NumberedBatch(sessions)
    numbers_for(batch, 3)
    batch.answered(1)

    assert batch.renew()
    assert numbers_for(batch, 2) + numbers_for(NumberedBatch(sessions), 2) == [1, 2, 3, 4]


def sent_batch(*commands: bytes):
    """A call that went to a node with a high limit, and the futures of its callers."""
    call = ProposeCall(NumberedBatch(SessionSource(lambda: 0.0, lambda: 1)), timeout=1, on_failure=lambda *_: None)
    futures = [call.add(command) for command in commands]
    assert call.fits(pb.Welcome(entry_bytes_max=100))
    call.take(pb.Request())
    return call, futures


async def test_a_lower_size_limit_does_not_renumber_commands_that_may_have_been_applied() -> None:
    call, futures = sent_batch(b"a large command", b"small")
    call.maybe_appended = True

    assert call.fits(pb.Welcome(entry_bytes_max=15))
    assert not call.fits(pb.Welcome(entry_bytes_max=14))
    for future in futures:
        with pytest.raises(OutcomeUnknown, match="entry_bytes_max"):
            future.result()


async def test_a_lower_size_limit_fails_only_the_large_command_of_a_redirected_batch() -> None:
    call, (large, small) = sent_batch(b"a large command", b"small")

    assert call.fits(pb.Welcome(entry_bytes_max=14))
    assert isinstance(large.exception(), ProposalTooLarge)
    assert call.futures == [small]
