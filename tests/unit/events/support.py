"""An event log without a cluster, and small sizes with which a few records reach every path."""

import subprocess
from dataclasses import dataclass

from msgspec.msgpack import Decoder

from replog import ClusterConfig, NodeConfig, blocking
from replog.events import EventLogService, Record, index, pages, protocol, segments, store
from replog.server.local_files import free_ports
from replog.types import Entry, EntryKind

PAGE = Decoder(tuple[list[Record], int, int])


def shrink(monkeypatch):
    monkeypatch.setattr(segments, "SEGMENT_BYTES", 6000)
    monkeypatch.setattr(store, "BUFFER_BYTES", 8000)
    monkeypatch.setattr(index, "BUCKET_RECORDS", 64)
    monkeypatch.setattr(pages, "PAGE_RECORDS", 50)


@dataclass
class Checkpoint:
    index: int

    def encode(self):
        return b"%d" % self.index


class Driver:
    """Calls a service as a node would."""

    def __init__(self, directory, version=0):
        self.version = version
        directory.mkdir(exist_ok=True)
        self.directory, self.time, self.term = directory, 0, 1
        self.open()

    def open(self):
        self.service = EventLogService()
        self.service.set_cluster_version(self.version)
        self.index = int(self.service.open(str(self.directory)) or 0)

    def restart(self):
        self.service.close()
        self.open()

    def apply(self, command):
        self.index += 1
        entry = Entry(self.index, self.term, EntryKind.COMMAND, protocol.pack(command), self.time)
        return protocol.result_of(self.service.apply(entry))

    def append(self, *records):
        return self.apply(protocol.Append(list(records), {}, None, self.time))

    def advance(self, milliseconds):
        self.time += milliseconds
        self.service.advance(self.time)

    def checkpoint(self):
        return self.service.checkpoint(Checkpoint(self.index))

    def ask(self, query, decoder=None):
        return protocol.result_of(self.service.query(protocol.pack(query)), decoder)

    def read(self, stream=None, start=None, *, since_ms=None, backwards=False) -> list[Record]:
        found, anchor = [], None
        records, start, last = self.ask(protocol.Read(stream, start, since_ms, backwards, 10**6, None), PAGE)
        while records:
            found += records
            if start == last + (-1 if backwards else 1):
                break
            anchor = protocol.Anchor(found[-1].position, found[-1].history)
            limit = abs(last - start) + 1
            records, start, _ = self.ask(protocol.Read(stream, start, None, backwards, limit, anchor), PAGE)
        return found


def holders_of(text, *directories):
    """The files that contain `text`. Another process reads them, or SQLite would lose its locks."""
    found = subprocess.run(["grep", "-rlaF", text, *map(str, directories)], capture_output=True, text=True)
    return found.stdout.splitlines()


def embedded_node(directory, machine=EventLogService, node=blocking.Node, **options):
    address = f"127.0.0.1:{free_ports(1)[0]}"
    config = NodeConfig(
        node_id="n1", data_dir=str(directory), bind_address=address, preallocate=False, insecure=True, **options
    )
    return node(ClusterConfig(initial_members={"n1": address}), config, machine())
