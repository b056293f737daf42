"""The time to restore a continuous backup of many small files from a distant S3 server.

The server runs on loopback in this process, and delays each response. It implements only what a
restore needs.
"""

from __future__ import annotations

import asyncio
import os
import sys
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Final
from urllib.parse import parse_qsl, urlsplit

from cluster.bench.tables import Lines, header, row
from replog import ClusterConfig, Node, NodeConfig
from replog.objects import Counter

REQUEST_SECONDS: Final = 0.03
_PAGE_KEYS: Final = 1000
_TARGET: Final = ("--node-id=n1", "--initial-members=n1=127.0.0.1:7000")


class _Bucket(ThreadingHTTPServer):
    request_queue_size = 128

    def __init__(self, objects: dict[str, bytes]) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.objects = objects
        self.requests: list[str] = []

    def listing(self, query: dict[str, str]) -> bytes:
        prefix, after = query.get("prefix", ""), query.get("continuation-token") or query.get("start-after", "")
        rows = {}
        for name, data in self.objects.items():
            head, slash, _ = name.removeprefix(prefix).partition("/")
            if not name.startswith(prefix) or name <= after:
                continue
            if slash and "delimiter" in query:
                rows[prefix + head] = f"<CommonPrefixes><Prefix>{prefix}{head}/</Prefix></CommonPrefixes>"
            else:
                modified = "<LastModified>2026-01-01T00:00:00Z</LastModified>"
                rows[name] = f"<Contents><Key>{name}</Key><Size>{len(data)}</Size>{modified}</Contents>"
        page = sorted(rows)[:_PAGE_KEYS]
        more = f"<NextContinuationToken>{page[-1]}</NextContinuationToken>" if len(page) < len(rows) else ""
        return f"<ListBucketResult>{''.join(rows[name] for name in page)}{more}</ListBucketResult>".encode()


class _Handler(BaseHTTPRequestHandler):
    server: _Bucket
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def do_GET(self) -> None:
        self.server.requests.append(self.path)
        time.sleep(REQUEST_SECONDS)
        url = urlsplit(self.path)
        query, data = dict(parse_qsl(url.query)), self.server.objects.get(url.path.removeprefix("/bucket/"))
        status, body, headers = 404, b"", {}
        if "list-type" in query:
            status, body = 200, self.server.listing(query)
        elif data is not None:
            first, last = map(int, self.headers["range"].removeprefix("bytes=").split("-"))
            status, body = 206, data[first : last + 1]
            headers["content-range"] = f"bytes {first}-{first + len(body) - 1}/{len(data)}"
        self.send_response(status)
        for name, value in {**headers, "content-length": str(len(body))}.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body)

    do_HEAD = do_GET  # noqa: N815 - only for the folder, which is not an object

    def log_message(self, *_: object) -> None:
        pass


async def _write_backup(directory: Path, files: int) -> None:
    config = NodeConfig(
        node_id="n1", data_dir=directory / "old", backup_to=directory / "backup", backup_interval_seconds=0.01
    )
    async with Node(ClusterConfig(initial_members={"n1": "127.0.0.1:0"}), config, counter := Counter()) as node:
        for _ in range(files + 1):
            await node.call(counter.add, 1)
            while (status := node.status().backup) is None or status.index < node.applied_index:  # noqa: ASYNC110
                await asyncio.sleep(0.002)


def _objects(directory: Path, files: int) -> dict[str, bytes]:
    """The first snapshot and `files` log files, by their keys."""
    snapshot, log = min(directory.glob("backup/*/snapshots/*")), sorted(directory.glob("backup/*/log/*"))
    return {path.relative_to(directory).as_posix(): path.read_bytes() for path in (snapshot, *log[:files])}


async def restore(where: str, *, files: int) -> Lines:
    """Time the whole command, including its start."""
    await _write_backup(Path(where), files)
    objects = _objects(Path(where), files)
    environment = {name: value for name, value in os.environ.items() if not name.startswith(("AWS_", "REPLOG_"))}
    environment |= dict.fromkeys(("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"), "dummy") | {"no_proxy": "127.0.0.1"}
    with _Bucket(objects) as bucket:
        threading.Thread(target=bucket.serve_forever, daemon=True).start()
        source = f"s3://bucket/backup?endpoint=http://127.0.0.1:{bucket.server_port}&region=us-east-1"
        began = time.monotonic()
        command = await asyncio.create_subprocess_exec(
            *(sys.executable, "-m", "replog_program", "backup", "restore", source, f"--data-dir={where}/new", *_TARGET),
            stdout=asyncio.subprocess.DEVNULL,
            env=environment,
        )
        code, seconds = await command.wait(), time.monotonic() - began
        bucket.shutdown()
    if code:
        raise RuntimeError(f"`replog backup restore` exited with {code}")
    yield header("Log files", "Requests", "Seconds", labels=0)
    yield row(f"{len(objects) - 1:,}", f"{len(bucket.requests):,}", f"{seconds:.1f}")
