"""A method's `ValidationError` reaches its caller as pydantic's own class."""

import asyncio
import pickle
from contextlib import closing
from http.client import HTTPConnection

import pydantic
import pytest

import replog
from replog.blocking.calls import own_copy
from tests.integration.cluster_of_nodes import nodes


class Seat(pydantic.BaseModel):
    row: int = pydantic.Field(gt=0)


class Theatre(replog.Replicated):
    @replog.command
    def book(self, row: int) -> None:
        Seat(row=row)

    @replog.query
    def check(self, row: int) -> None:
        Seat(row=row)


@pytest.mark.parametrize("method", ["book", "check"])
async def test_a_rejection_keeps_its_class_and_its_errors(method):
    with pytest.raises(pydantic.ValidationError) as local:
        Seat(row=0)
    async with nodes(1, make_machine=Theatre) as cluster:
        address = (await cluster.leader()).bound_address
        async with replog.ReplogClient([address], tls="") as client:
            with pytest.raises(pydantic.ValidationError) as caught:
                await (client.call if method == "book" else client.read)(getattr(Theatre(), method), 0)

    for error in (caught.value, own_copy(caught.value), pickle.loads(pickle.dumps(caught.value))):
        assert type(error) is pydantic.ValidationError
        assert (str(error), error.errors()) == (str(local.value), local.value.errors())


async def test_over_http_a_rejection_has_the_status_of_a_value_error():
    def post(address):
        with closing(HTTPConnection(address)) as connection:
            connection.request("POST", "/v1/objects/Theatre/book", '{"row": 0}', {"Content-Type": "application/json"})
            return connection.getresponse().status

    async with nodes(1, make_machine=Theatre) as cluster:
        assert await asyncio.to_thread(post, (await cluster.leader()).bound_address) == 422
