"""One node of a PySyncObj cluster. `__init__.py` describes the arguments and the output."""

import json
import sys
import threading
import time
from functools import partial


def main(number: str, directory: str, width: str, seconds: str, *addresses: str) -> None:
    from pysyncobj import SyncObj, SyncObjConf  # not a dependency
    from pysyncobj.batteries import ReplDict

    in_flight, address = int(width), addresses[int(number)]
    config = SyncObjConf(
        journalFile=f"{directory}/journal",
        fullDumpFile=f"{directory}/dump",
        commandsQueueSize=1_000_000,
        appendEntriesUseBatch=in_flight >= 256,  # batches wait for a 100 ms tick, which only pays under load
    )
    store = ReplDict()
    node = SyncObj(address, [other for other in addresses if other != address], config, consumers=[store])
    while not (node.isReady() and node.getStatus()["leader"] == node.selfNode):
        time.sleep(0.1)
    time.sleep(1)
    slots = threading.Semaphore(in_flight)
    latencies: list[float] = []
    start = time.perf_counter() + 0.5

    def done(began: float, _result: object, error: int) -> None:
        if began >= start and not error:
            latencies.append((time.perf_counter() - began) * 1e3)
        slots.release()

    while slots.acquire() and (now := time.perf_counter()) < start + float(seconds):
        store.set("key", b"v" * 100, callback=partial(done, now))
    for _ in range(in_flight - 1):
        slots.acquire()
    count = len(latencies)
    rate = count / (time.perf_counter() - start)
    latencies.sort()
    row = {"ops_per_second": rate, "p50_ms": latencies[count // 2], "p99_ms": latencies[count * 99 // 100]}
    print(json.dumps(row), flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
