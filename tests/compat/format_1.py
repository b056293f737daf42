"""The fixtures that commit 37cadf2 wrote (see `generate.py` beside them), and ways to load them."""

from __future__ import annotations

import json
import shutil
from pathlib import Path

from replog import BytesSnapshot, StateMachine
from replog.filesystem import write_all

FIXTURES = Path(__file__).parent.parent / "data/compat/format-1"
EXPECTED = json.loads((FIXTURES / "expected.json").read_text())
CLUSTER_ID = "format-1"
ENCODINGS = {
    "custom": {"length_encoding": "uint16", "checksum_type": "crc64", "entry_bytes_max": 32768},
    "counter": {"length_encoding": "uvarint"},
}


class Journal(StateMachine):
    """The application of the `custom` fixture."""

    def __init__(self):
        self.entries = []
        self.terms_begun = []

    def apply(self, entry):
        if entry.payload == b"refuse":
            raise ValueError("refused")
        self.entries.append([entry.index, entry.term, entry.payload.hex()])
        return b"%d" % len(self.entries)

    def begin_term(self, term):
        self.terms_begun.append(term)

    def snapshot(self):
        return BytesSnapshot(b"RSES\x01\x00\x00\x00" + json.dumps(self.entries).encode())

    def restore(self, source):
        source.seek(8)  # in format 1 the application's first byte was at position 0
        self.entries = json.loads(source.read())


def files_in(root):
    """Content by relative path, without the lock."""
    paths = sorted(path for path in root.rglob("*") if path.is_file() and path.name != "lock")
    return {str(path.relative_to(root)): path.read_bytes() for path in paths}


def files_of(name):
    """The fixture as the directory `data`."""
    return {f"data/{path}": content for path, content in files_in(FIXTURES / name).items()}


def load(disk, name):
    """Put a fixture, or the directory at an absolute path, on a virtual disk."""
    for path, content in files_of(name).items():
        directory = path.rpartition("/")[0]
        disk.make_dirs(directory)
        file = disk.create(path)
        is_preallocated = len(content) > 1 << 20  # to scan 64 MiB of zeros would take seconds
        write_all(file, content[: 1 << 16] if is_preallocated else content, 0)
        file.sync()
        file.close()
        disk.sync_dir(directory)


def copy(name, target):
    """Copy the fixture, with the modes that the old code used, whatever the checkout has."""
    shutil.copytree(FIXTURES / name, target)
    for path in (target, *target.rglob("*")):
        path.chmod(0o755 if path.is_dir() else 0o644)
    return target


def items_of(store):
    """In the form of `expected.json`."""
    return [[each.key.hex(), each.revision, each.value.hex()] for each in store.versions.between(b"\0", b"\0")]
