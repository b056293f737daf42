"""A call that runs out of time names its own timeout."""

from replog.client.requests import QueryCall
from replog.errors import DeadlineExceeded


async def test_the_timeout_of_an_attempt_is_not_reported_as_that_of_the_call():
    call = QueryCall(timeout=30, on_failure=None)
    answer = call.add(b"")
    call.last_error = DeadlineExceeded("no answer within 2.000 s")

    call.time_is_up()

    assert isinstance(answer.exception(), DeadlineExceeded)
    assert "no answer within 30.000 s" in str(answer.exception())
