"""Writes `event-log-3`, with the requests and the state that cluster version 15 has added.

Run it as `python -m tests.data.compat.generate_event_log_setbacks`. The fixture is frozen with
format 15. The layout is that of `event-log-1`.
"""

from pathlib import Path

from replog.events import protocol
from tests.data.compat.generate_event_log_extension import SOURCE, write


def requests(ask):
    yield protocol.Append([("order-0", b"expires"), *[("other", bytes(4100))] * 2], {}, None)
    yield protocol.Append([(f"order-{each}", b"data") for each in range(1, 8)], {}, None)  # positions 4 to 10
    yield protocol.Join("pool", 1, 60_000, None, None, "order-", True)
    offer = ask(protocol.GetOffer(SOURCE))
    for holder, ticket in ((1, 1), (1, 2), (1, 3), (1, 4), (2, 1), (3, 1), (3, 2), (4, 1)):
        yield protocol.Assign(SOURCE, holder, ticket, 60_000, offer)
    for position, target in ((4, "dead/pool/order-1"), (5, "failed"), (6, "failed")):
        origin = {"consumer": "pool", "dead-letter-stream": target, "stream": f"order-{position - 3}"}
        letter = target, b"data", None, {f"replog-{name}": value for name, value in origin.items()}
        yield protocol.AppendFull(
            [letter], {}, protocol.Commit("pool", 1, position, protocol.Anchor(position, offer[2][1]))
        )
    yield protocol.SettleLetters("pool", 12, False)
    yield protocol.SettleLetters("pool", 13, True)
    yield protocol.Retry("pool", 2, 1, 30_000)
    yield protocol.Extend("pool", 3, 100, [1, 2, 9], [])
    yield protocol.Stop("pool", 4, 2, False)
    yield protocol.Extend("pool", 1, 100, [], [1])
    yield protocol.AcceptLoss("pool")
    yield protocol.Join("absent", 1, 60_000, None, None, "order-0", True)
    yield protocol.Join("absent from all", 1, 60_000, None, None, "", True)
    yield (alone := protocol.Claim("alone", 1, 60_000, "order-0", None))
    yield from (protocol.Release("alone", 1), protocol.ResetConsumer("alone", None))
    yield protocol.SetRetention(None, 4000)
    yield alone
    for ticket in (1, 2):
        yield protocol.Assign(SOURCE, 5, ticket, 60_000, None)
    yield protocol.Assign(protocol.Source("absent", None, "order-0"), 6, 1, 60_000, None)
    yield protocol.Follow("order-1", 2, None, False, 99, None, "", None)
    yield from (protocol.ListConsumers(), protocol.GetOffer(SOURCE), protocol.GetClusterVersion())


if __name__ == "__main__":
    write(Path(__file__).with_name("event-log-3"), 15, requests)
