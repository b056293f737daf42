"""Following a deployment guide while a client writes."""

import asyncio
import re
import subprocess
import sys
import threading
from contextlib import contextmanager

from cluster.chaos.writers import Writers, judge, read_everything
from replog import ReplogClient
from tests import ROOT

CHECKOUT_GUIDE = "../cluster/README"
DEPLOYMENT_REFERENCE = "reference/deployment"


def commands(page, heading, replacements=None, position=0):
    """Return the shell block at `position` under `heading`, with its example values replaced.

    `page` is a path from docs/, without its suffix.
    """
    text = (ROOT / f"docs/{page}.md").read_text()
    block = re.findall(r"```sh\n(.*?)```", re.split(rf"(?m)^#+ {heading}\n", text)[1], re.DOTALL)[position]
    for example, value in (replacements or {}).items():
        assert example in block
        block = block.replace(example, value)
    return block


def refusal(address, certificates, *arguments):
    """The error of a `replog` command that must fail."""
    command = [sys.executable, "-m", "replog_program", *arguments, "-e", address, "--certificates", certificates]
    done = subprocess.run(command, capture_output=True, text=True, timeout=120)
    assert done.returncode
    return done.stderr


class PacedWriters(Writers):
    """One write at a time, which leaves CPU for starting containers."""

    def __init__(self, make_client):
        super().__init__(make_client, clients=1, in_flight=1)
        self.writing = asyncio.Lock()

    async def _put(self, client, key, value):
        await asyncio.sleep(0.05)
        async with self.writing:
            return await super()._put(client, key, value)


class Load:
    """Writes in a thread during a `with` block. Writes must succeed at its start and its end."""

    def __init__(self, addresses, certificates):
        self._addresses = addresses
        self._tls = str(certificates)
        self._writers = PacedWriters(lambda: ReplogClient(addresses, tls=self._tls))
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever, daemon=True)

    def __enter__(self):
        self._thread.start()
        self._loop.call_soon_threadsafe(self._writers.start)
        self.wait_for_writes()
        return self

    def __exit__(self, error, *_):
        try:
            if error is None:
                self.wait_for_writes()
        finally:
            self._run(self._writers.stop())
            self._loop.call_soon_threadsafe(self._loop.stop)
            self._thread.join()
            self._loop.close()

    def _run(self, coroutine):
        return asyncio.run_coroutine_threadsafe(coroutine, self._loop).result()

    @contextmanager
    def paused(self):
        self._run(self._writers.writing.acquire())
        try:
            yield
        finally:
            self._loop.call_soon_threadsafe(self._writers.writing.release)

    def wait_for_writes(self):
        self._run(self._writers.wait_acknowledged(20, seconds=120))

    def is_on_every_node(self, addresses=None):
        """Asserts that each node has all acknowledged writes, and no key from another writer."""
        for address in addresses or self._addresses:
            held = asyncio.run(read_everything(ReplogClient([address], tls=self._tls, follow_leader=False)))
            verdict = judge(self._writers.record, held)
            assert verdict.holds, (address, verdict)
        return True
