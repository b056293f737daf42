"""Runs `shop.py` on three nodes, through an outage of its tax service and a kill of every process.

It then redelivers the dead letters, checks the invoices, and erases a customer.

It needs `curl`, and takes about a minute.
"""

import json
import os
import re
import socket
import sqlite3
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import ExitStack, chdir, closing
from pathlib import Path
from tempfile import TemporaryDirectory

from replog.blocking import EventLog, ReplogClient

ORDERS, POISONED = 300, 13
SHOP = [sys.executable, str(Path(__file__).resolve().with_name("shop.py"))]
REPLOG = [str(Path(sys.executable).with_name("replog"))]
running: dict[str, subprocess.Popen[bytes]] = {}


def free_addresses() -> dict[str, str]:
    with ExitStack() as stack:
        servers = {name: stack.enter_context(socket.create_server(("127.0.0.1", 0))) for name in ("n1", "n2", "n3")}
        return {name: f"127.0.0.1:{server.getsockname()[1]}" for name, server in servers.items()}


NODES = free_addresses()
os.environ["REPLOG_ENDPOINTS"] = ",".join(NODES.values())


def start(name: str) -> None:
    settings = {}
    if name in NODES:
        members = ",".join(f"{node}={address}" for node, address in NODES.items())
        settings = {"NODE_ID": name, "DATA_DIR": name, "BIND_ADDRESS": NODES[name], "INITIAL_MEMBERS": members}
        command = [*REPLOG, "serve", "events", "--insecure"]
    elif name == "curl":
        url = f"http://{NODES['n1']}/v1/events/subscribe?prefix=invoice-"
        command = ["curl", "-sfN", url, *(f"-HLast-Event-ID: {each['cursor']}" for each in received()[-1:])]
    else:
        command = [*SHOP, *name.partition("#")[0].split()]
    environment = os.environ | {f"REPLOG_{key}": value for key, value in settings.items()}
    with open(f"{name}.out", "ab") as output:
        running[name] = subprocess.Popen(command, env=environment, stdout=output, stderr=output)  # noqa: S603


def kill(name: str) -> None:
    running[name].kill()
    running[name].wait()


def received() -> list[dict[str, str]]:
    """The records that curl has printed in full. An event without an id reports an error."""
    output = Path("curl.out").read_text() if Path("curl.out").exists() else ""
    return [json.loads(data) for data in re.findall(r"(?m)^id: .*\ndata: (.*})\n", output)]


def projected_cents() -> int:
    with closing(sqlite3.connect("totals.db", timeout=60)) as db:
        return int(db.execute("SELECT total(cents) FROM totals").fetchone()[0])


def wait_until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + 180
    while not condition():
        assert time.monotonic() < deadline, "timed out"
        if running["curl"].poll() is not None:  # a library for server-sent events reconnects by itself
            start("curl")
        time.sleep(0.2)


def holders_of(text: bytes) -> list[Path]:
    return [path for node in NODES for path in Path(node).rglob("*") if path.is_file() and text in path.read_bytes()]


def main(log: EventLog) -> None:
    victims = ["n1", "relay", "bill#1", "n2", "project", "bill#2", "n3", "relay", "bill#3"]
    for name in dict.fromkeys([*victims, "curl"]):
        start(name)
    wait_until(log.consumers)
    start(f"order {ORDERS}")
    wait_until(received)
    Path("outage").touch()
    wait_until(lambda: log.consumers()[0].dead_letters >= 10)
    Path("outage").unlink()
    print("the outage has left dead letters")
    for number, name in enumerate(victims, 1):
        wait_until(lambda: log.info().last_position >= number * ORDERS // 6)  # noqa: B023 - called at once
        print(f"killing {name}")
        kill(name)
        start(name)

    def is_idle() -> bool:
        return sum(version for _, version in log.streams("order-")) == ORDERS and not log.consumers()[0].lag

    for _ in range(2):  # a repeat does no harm, and only the poisoned order fails again
        wait_until(is_idle)
        subprocess.run([*REPLOG, "events", "redeliver", "billing", "--timeout", "120"], check=True)  # noqa: S603
    wait_until(is_idle)

    billable = [number for number in range(1, ORDERS + 1) if number != POISONED]
    wait_until(lambda: len(received()) >= len(billable) and projected_cents() >= 500 * len(billable))
    invoices = list(log.read(prefix="invoice-"))
    assert sorted(json.loads(each.data)["order"] for each in invoices) == billable
    assert log.consumers()[0].dead_letters == 1
    assert json.loads(next(log.read(prefix="dead/", backwards=True)).data)["order"] == POISONED
    assert [each["cursor"] for each in received()] == [each.cursor for each in invoices]
    assert projected_cents() == 500 * len(billable)
    print(f"{len(billable)} orders have exactly one invoice, and one is a dead letter")

    assert holders_of(b"customer3")
    erase = [*REPLOG, "events", "erase", "order-customer3", "invoice-customer3"]
    wait_until(lambda: subprocess.call(erase) == 0)  # noqa: S603 - it fails while a node is still starting
    assert holders_of(b"customer3") == []
    print("no file of any node mentions customer3")


if __name__ == "__main__":
    with TemporaryDirectory() as directory, chdir(directory), ReplogClient([*NODES.values()], timeout=120) as client:
        try:
            main(EventLog(client))
        finally:
            for each in running:
                kill(each)
