"""Writes `event-log-2`, with the requests and the state that cluster version 14 has added.

Run it as `python -m tests.data.compat.generate_event_log_extension`. The fixture is frozen with
format 14. The layout is that of `event-log-1`.
"""

import json
import shutil
from contextlib import closing
from pathlib import Path

from replog.events import EventLogService, protocol
from tests.compat.test_event_log_format import perform
from tests.unit.events.support import Checkpoint

TARGET = Path(__file__).with_name("event-log-2")
SOURCE = protocol.Source("pool", None, "order-")


class Record(Checkpoint):
    def encode(self):
        return b"record"


def requests(ask):
    yield protocol.SetRetention(None, 1 << 20)
    yield protocol.LimitExpiredStreams(5000)
    for _ in range(2):
        records = [(f"order-{each % 4}", b"data %d" % each, str(each), {"type": "ü"}) for each in range(12)]
        yield protocol.AppendFull([*records, ("other", b"", None, {})], {}, None)
    yield protocol.AppendFull([("order-0", b"other data", "0", {})], {}, None)
    yield protocol.Join("one", 9, 60_000, None, None, "oth", False)
    yield protocol.Join("pool", 1, 60_000, None, None, "order-", True)
    offer = ask(protocol.GetOffer(SOURCE))
    for holder in (1, 2, 3):
        yield protocol.Take(SOURCE, holder, 1, 60_000, offer)
    letter = protocol.dead_letters_of("pool", "order-0"), b"data 0"
    yield protocol.Append([letter], {}, protocol.Commit("pool", 1, 1, protocol.Anchor(1, offer[2][1])))
    yield protocol.Leave("pool", 2, 2, True)
    yield protocol.DeleteStream("order-0", None, 3)
    yield protocol.DeleteStream("order-3", 2, None)
    yield protocol.Erase()
    yield protocol.DeleteStream("order-3", 3, None)
    for stream, prefix in ((None, ""), (None, "order-"), ("order-3", "")):
        yield protocol.Scan(stream, 1, None, False, 99, None, prefix)
    yield protocol.Read(None, None, None, True, 99, None)
    yield from (protocol.GetVersion("order-0"), protocol.ListStreams("", ""), protocol.ListConsumers())
    yield protocol.GetOffer(SOURCE)


def write(target, version, requests):
    shutil.rmtree(target, ignore_errors=True)
    (target / "files").mkdir(parents=True)
    with closing(EventLogService()) as service, open(target / "steps.jsonl", "w") as steps:
        service.open(str(target / "files"))
        service.set_cluster_version(version)
        for number, each in enumerate(requests(lambda query: protocol.result_of(service.query(protocol.pack(query))))):
            request, is_query = protocol.pack(each).decode("latin-1"), isinstance(each, protocol.Query)
            step = {"time": 100 * (number + 1), "term": 1, "is_query": is_query, "request": request}
            print(json.dumps(step | {"response": perform(service, step)}), file=steps)
        service.checkpoint(Record(1))()
        with open(target / "snapshot", "wb") as sink:
            service.snapshot().write(sink)


if __name__ == "__main__":
    write(TARGET, 14, requests)
