"""Pipelined redis-py clients of `examples/lmdb_store`, which check what they were told."""

import itertools
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager

BATCH = 20


def client(port, certificates, **options):
    """A client that never repeats a command by itself. Only the tests that call this need redis."""
    from redis import Redis
    from redis.backoff import NoBackoff
    from redis.retry import Retry

    files = {"ssl_ca_certs": "ca.crt", "ssl_certfile": "tls.crt", "ssl_keyfile": "tls.key"}
    options |= {option: f"{certificates}/{name}" for option, name in files.items()}
    return Redis(
        "127.0.0.1", int(port), protocol=2, ssl=True, socket_timeout=60, retry=Retry(NoBackoff(), 0), **options
    )


class Writer:
    """Each step of a pipeline writes a new key, increments a counter, and reads that counter."""

    def __init__(self, name, ports, certificates):
        self.name, self.ports, self.certificates = name, ports, certificates
        self.acknowledged, self.count, self.is_stopped, self.error = [], 0, False, None
        self._numbers = itertools.count()

    def run(self):
        from redis import RedisError

        for port in itertools.cycle(self.ports):
            with closing(client(port, self.certificates)) as connection:
                try:
                    while not self.is_stopped:
                        self._write_batch(connection.pipeline(transaction=False))
                except RedisError as error:
                    self.error = error
                    time.sleep(0.1)
                else:
                    return

    def _write_batch(self, pipeline):
        keys = [f"{self.name}/{next(self._numbers)}" for _ in range(BATCH)]
        for key in keys:
            pipeline.set(key, key).incr(self.name)
        *replies, read = pipeline.get(self.name).execute()
        counts = [*replies[1::2], int(read) + 1]
        # A command that was in flight at an earlier node may still take effect between these.
        assert all(earlier < later for earlier, later in itertools.pairwise([self.count, *counts])), counts
        self.count = replies[-1]
        self.acknowledged += keys
        time.sleep(0.01)  # leaves the processor to the nodes and to builds

    def check(self):
        with closing(client(self.ports[0], self.certificates)) as connection:
            pipeline = connection.pipeline(transaction=False)
            for key in self.acknowledged:
                pipeline.get(key)
            assert pipeline.execute() == [key.encode() for key in self.acknowledged]
            assert int(connection.get(self.name)) >= self.count


@contextmanager
def writing(ports, certificates):
    """Write at each port. Yields a function that waits until every writer has made progress."""
    writers = [Writer(f"writer{at}", ports[at:] + ports[:at], certificates) for at in range(len(ports))]

    def advance():
        for writer, run in zip(writers, runs, strict=True):
            count, deadline = len(writer.acknowledged), time.monotonic() + 300
            while len(writer.acknowledged) < count + 2 * BATCH:
                assert not run.done(), run.result()
                assert time.monotonic() < deadline, f"{writer.name} makes no progress: {writer.error!r}"
                time.sleep(0.05)

    with ThreadPoolExecutor(len(writers)) as pool:
        runs = [pool.submit(each.run) for each in writers]
        try:
            advance()
            yield advance
            advance()
        finally:
            for each in writers:
                each.is_stopped = True
    for writer, run in zip(writers, runs, strict=True):
        run.result()
        writer.check()
