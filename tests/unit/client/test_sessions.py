"""The numbering of a client's commands."""

from replog.client.sessions import NumberedBatch, SessionSource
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
