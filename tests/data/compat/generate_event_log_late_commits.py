"""Writes `event-log-4`, with the requests and the state that cluster version 16 has added.

Run it as `python -m tests.data.compat.generate_event_log_late_commits`. The fixture is frozen with
format 16. The layout is that of `event-log-1`.
"""

from pathlib import Path

from replog.events import protocol
from tests.data.compat.generate_event_log_extension import SOURCE, write


def requests(ask):
    yield protocol.Append([(f"order-{each}", b"data") for each in range(1, 7)], {}, None)
    yield protocol.Join("pool", 1, 60_000, None, None, "order-", True)
    offer = ask(protocol.GetOffer(SOURCE))
    tickets = list(range(1, 7))
    for holder in (1, 2):
        for ticket in tickets:
            yield protocol.Assign(SOURCE, holder, ticket, 60_000, offer)
        yield protocol.Extend("pool", 1, 60_000, [], tickets)

    def commit(holder, position):
        return protocol.Commit("pool", holder, position, protocol.Anchor(position, offer[2][1]))

    headers = {protocol.CONSUMER_HEADER: "pool", protocol.DEAD_LETTERS_HEADER: "failed"}
    for holder, position in ((1, 1), (2, 1), (2, 2)):
        yield protocol.AppendFull([("failed", b"data", None, headers)], {}, commit(holder, position))
    for holder, position in ((1, 2), (1, 2), (1, 3), (2, 3), (3, 4)):
        yield protocol.Append([("out", b"late")], {}, commit(holder, position))
    yield protocol.Retry("pool", 2, 4, 30_000)
    yield from (protocol.EndBackoffs("pool"), protocol.EndBackoffs("unknown"))
    yield protocol.Retry("pool", 2, 5, 30_000)
    yield from (protocol.ListConsumers(), protocol.ListBackoffs("pool", 0))


if __name__ == "__main__":
    write(Path(__file__).with_name("event-log-4"), 16, requests)
