"""`python use_extra.py EXTRA` runs a node and uses that extra. It imports no test dependency."""

import asyncio
import os
import sys
from contextlib import chdir, suppress
from http.server import BaseHTTPRequestHandler, HTTPServer
from tempfile import TemporaryDirectory
from threading import Thread

import replog
from replog.server import config_file, process, traces

requests = []


class Service(BaseHTTPRequestHandler):
    """An empty S3 bucket, and a trace collector."""

    def do_GET(self):
        requests.append(self.path)
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.send_response(200 if "?" in self.path or self.command == "POST" else 404)
        self.end_headers()
        self.wfile.write(b"<ListBucketResult></ListBucketResult>")

    do_HEAD = do_POST = do_GET  # noqa: N815


async def write_and_back_up(configuration, recipients):
    async with (
        process.make_node(configuration) as node,
        replog.kv.KeyValueClient(replog.ReplogClient([node.bound_address])) as store,
    ):
        await store.put(b"key", b"value")
        assert await store.get_value(b"key") == b"value"
        await node.create_backup("backup", recipients=recipients)


def main(extra):
    service = HTTPServer(("127.0.0.1", 0), Service)
    Thread(target=service.serve_forever, daemon=True).start()
    url = f"http://127.0.0.1:{service.server_port}"
    settings = {"NODE_ID": "n1", "DATA_DIR": "n1", "INITIAL_MEMBERS": "n1=127.0.0.1:0", "INSECURE": "true"}
    recipients = []
    match extra:
        case "speed":
            assert "uvloop" in process.loop_factory().__module__
        case "disk":
            settings["STORAGE"] = "disk"
        case "otel":
            settings |= {"OTLP_ENDPOINT": url, "TRACE_SAMPLE_PERCENT": "100"}
        case "age":
            import pyrage

            recipients.append(str(pyrage.x25519.Identity.generate().to_public()))
        case "sqlalchemy":
            import sqlalchemy

            assert sqlalchemy.make_url("sqlite+replog://").get_dialect().__module__.startswith("replog.")
        case "django":
            from django.db.utils import load_backend

            assert load_backend("replog.django").DatabaseWrapper.vendor == "sqlite"
        case "s3":
            os.environ.update(AWS_ACCESS_KEY_ID="test", AWS_SECRET_ACCESS_KEY="test")
            with suppress(replog.errors.BackupNotFound):
                replog.backup.Catalog(f"s3://bucket/prefix?endpoint={url}&region=test")

    configuration = config_file.load(None, {f"REPLOG_{name}": value for name, value in settings.items()})
    with traces.exporting_traces(configuration), asyncio.Runner(loop_factory=process.loop_factory()) as runner:
        runner.run(write_and_back_up(configuration, recipients))

    assert bool(requests) == (extra in ("s3", "otel"))
    print(f"extra {extra}: works")


if __name__ == "__main__":
    os.environ.clear()  # no credentials, collectors or proxies of the caller
    with TemporaryDirectory() as directory, chdir(directory):
        main(sys.argv[1])
