"""An S3 server on loopback: SeaweedFS, with dummy credentials."""

import asyncio
import hashlib
import hmac
import http.client
import json
import os
import shutil
import signal
import subprocess
import time
from contextlib import asynccontextmanager, closing, suppress

import pytest

from replog.backup.location import parse_location
from replog.backup.store import open_store
from replog.errors import BackupStoreFailed
from replog.server.local_files import free_ports

ACCESS_KEY, SECRET_KEY = "DUMMYACCESSKEY", "dummy-secret-key"
WRITER_KEY, READER_KEY = "DUMMYWRITERKEY", "DUMMYREADERKEY"
"""Accounts with only the permissions in docs/reference/backups.md, on the prefix `team/orders`."""
_ACTIONS = {
    ACCESS_KEY: ["Admin"],
    WRITER_KEY: [f"{action}:backups/team/orders/*" for action in ("List", "Read", "Write")],  # Write includes delete
    READER_KEY: [f"{action}:backups/team/orders/*" for action in ("List", "Read")],
}
_START_SECONDS = 120


def use_credentials(monkeypatch, access_key=ACCESS_KEY, secret_key=SECRET_KEY):
    """Replace this machine's AWS and proxy settings, also for the processes that a test starts."""
    for name in [*os.environ]:
        if name.startswith("AWS_") or name.lower().endswith("_proxy"):
            monkeypatch.delenv(name)
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", access_key)
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", secret_key)


class S3Server:
    """A context manager. It has one bucket, `backups`; call `use_credentials` first."""

    def __init__(self, directory):
        if shutil.which("weed") is None:
            pytest.skip("needs SeaweedFS (`weed`), from conda-forge")
        self._directory = directory
        services = [f"{name}.port{kind}" for name in ("master", "volume", "filer", "s3") for kind in ("", ".grpc")]
        self._ports = dict(zip(services, free_ports(len(services)), strict=True))

    def url(self, key, bucket="backups", port=None):
        return f"s3://{bucket}/{key}?endpoint=http://127.0.0.1:{port or self._ports['s3.port']}&region=us-east-1"

    def __enter__(self):
        identities = [
            {"name": key, "credentials": [{"accessKey": key, "secretKey": SECRET_KEY}], "actions": actions}
            for key, actions in _ACTIONS.items()
        ]
        (self._directory / "s3.json").write_text(json.dumps({"identities": identities}))
        options = {
            **self._ports,
            "dir": ".",
            "ip": "127.0.0.1",
            "ip.bind": "127.0.0.1",
            "master.telemetry": "false",
            "master.volumeSizeLimitMB": 64,
            "volume.max": 64,
            "s3.config": "s3.json",
            "s3.port.iceberg": 0,
            "s3.localSocket": "s3.sock",
            "filer.localSocket": "filer.sock",
        }
        with open(self._directory / "weed.log", "wb") as log:
            self._process = subprocess.Popen(
                ["weed", "server", "-s3", *(f"-{name}={value}" for name, value in options.items())],
                cwd=self._directory,
                env={"PATH": os.environ["PATH"], "HOME": str(self._directory)},
                stdout=log,
                stderr=log,
            )
        try:
            self._wait_until_writable()
        except BaseException:
            self.__exit__()
            raise
        return self

    def _wait_until_writable(self):
        """The first upload of an administrator creates the bucket."""
        store, deadline = open_store(parse_location("url", self.url("ready"))), time.monotonic() + _START_SECONDS
        while True:
            try:
                upload = store.upload("")
                upload.write(b"ready")
                return upload.commit()
            except BackupStoreFailed:
                if time.monotonic() > deadline or self._process.poll() is not None:
                    raise
                time.sleep(0.2)

    def administer(self, method, bucket, option="", body=b"", headers=None):
        """Send a request about a bucket, which replog's client cannot, and return the response."""
        host, now = f"127.0.0.1:{self._ports['s3.port']}", time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
        body_hash, query = hashlib.sha256(body).hexdigest(), option and f"{option}="
        headers = {"host": host, "x-amz-content-sha256": body_hash, "x-amz-date": now, **(headers or {})}
        names, scope = ";".join(sorted(headers)), f"{now[:8]}/us-east-1/s3/aws4_request"
        lines = "".join(f"{name}:{headers[name]}\n" for name in sorted(headers))
        request_hash = hashlib.sha256(f"{method}\n/{bucket}\n{query}\n{lines}\n{names}\n{body_hash}".encode())
        key = f"AWS4{SECRET_KEY}".encode()
        for text in (*scope.split("/"), f"AWS4-HMAC-SHA256\n{now}\n{scope}\n{request_hash.hexdigest()}"):
            key = hmac.digest(key, text.encode(), "sha256")
        headers["authorization"] = (
            f"AWS4-HMAC-SHA256 Credential={ACCESS_KEY}/{scope}, SignedHeaders={names}, Signature={key.hex()}"
        )
        with closing(http.client.HTTPConnection(host, timeout=_START_SECONDS)) as connection:
            connection.request(method, f"/{bucket}{query and '?'}{query}", body, headers)
            response = connection.getresponse()
            text = response.read().decode()
        assert response.status == 200, text
        return text

    @asynccontextmanager
    async def slow_link(self, bytes_per_second):
        """Yield the port of a proxy that throttles each connection's uploads, and their bytes."""
        sent, relays = bytearray(), []

        async def copy(reader, writer, *, is_upload):
            with closing(writer), suppress(ConnectionError):
                while data := await reader.read(1 << 16):
                    if is_upload:
                        sent.extend(data)
                        await asyncio.sleep(len(data) / bytes_per_second)
                    writer.write(data)
                    await writer.drain()

        async def relay(from_client, to_client):
            from_server, to_server = await asyncio.open_connection("127.0.0.1", self._ports["s3.port"])
            relays.append(asyncio.create_task(copy(from_client, to_server, is_upload=True)))
            relays.append(asyncio.create_task(copy(from_server, to_client, is_upload=False)))

        with closing(await asyncio.start_server(relay, "127.0.0.1", 0)) as proxy:
            try:
                yield proxy.sockets[0].getsockname()[1], sent
            finally:
                for task in relays:
                    task.cancel()
                await asyncio.gather(*relays, return_exceptions=True)

    def pause(self):
        """It keeps its connections, and answers nothing."""
        self._process.send_signal(signal.SIGSTOP)

    def resume(self):
        self._process.send_signal(signal.SIGCONT)

    def __exit__(self, *_):
        self._process.kill()
        self._process.wait()
