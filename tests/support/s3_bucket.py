"""A bucket in memory, with the rules of S3 for versioning and Object Lock that backups meet.

Like an account with only the documented permissions, it refuses questions about its configuration.
"""

import base64
import hashlib
import re
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread
from urllib.parse import parse_qsl, unquote, urlsplit

_NEEDS_CHECKSUM = "Content-MD5 OR x-amz-checksum- HTTP header is required with Object Lock parameters"


class Bucket(ThreadingHTTPServer):
    """A context manager. Call `tests.support.s3_server.use_credentials` first."""

    def __init__(self):
        super().__init__(("127.0.0.1", 0), _Handler)
        self.objects, self.parts, self.refused_uploads = {}, {}, 0
        self.version_id = None
        """What the bucket reports for each object: None without versioning, 'null' if suspended."""
        self.has_object_lock = False
        self.knows_checksums = True
        self.deletion_status = lambda key: 204

    def url(self, key):
        return f"s3://backups/{key}?endpoint=http://127.0.0.1:{self.server_port}&region=us-east-1"

    def __enter__(self):
        Thread(target=self.serve_forever, args=(0.01,)).start()
        return self

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()


class _Handler(BaseHTTPRequestHandler):
    def serve(self):
        url, bucket = urlsplit(self.path), self.server
        key, query = unquote(url.path)[1:].partition("/")[2], dict(parse_qsl(url.query, keep_blank_values=True))
        body = self.rfile.read(int(self.headers.get("content-length", 0)))
        if not key:
            self.list_objects(query) if "list-type" in query else self.refuse(403, "AccessDenied")
        elif self.command == "PUT":
            self.put(key, query, body)
        elif self.command == "POST" and "uploads" in query:
            upload = str(len(bucket.parts))
            bucket.parts[upload] = {}
            self.reply(200, f"<Result><UploadId>{upload}</UploadId></Result>".encode())
        elif self.command == "POST":
            bucket.objects[key] = b"".join(part for _, part in sorted(bucket.parts[query["uploadId"]].items()))
            self.reply(200, b"<Result><ETag>1</ETag></Result>")
        elif self.command == "DELETE":
            if (status := bucket.deletion_status(key)) == 204:
                bucket.objects.pop(key, None)
            self.reply(status)
        elif (data := bucket.objects.get(key)) is None:
            self.refuse(404, "NoSuchKey")
        elif span := re.fullmatch(r"bytes=(\d+)-(\d+)", self.headers.get("range", "")):
            first, last = int(span[1]), min(int(span[2]), len(data) - 1)
            self.reply(206, data[first : last + 1], {"content-range": f"bytes {first}-{last}/{len(data)}"})
        else:
            self.reply(200, data, {"x-amz-version-id": bucket.version_id} if bucket.version_id else {})

    do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = serve  # noqa: N815

    def put(self, key, query, body):
        bucket, checksum = self.server, self.headers.get("x-amz-checksum-sha256")
        if checksum and not bucket.knows_checksums:
            self.refuse(400, "InvalidArgument", "Unsupported header")
        elif bucket.has_object_lock and checksum != base64.b64encode(hashlib.sha256(body).digest()).decode():
            bucket.refused_uploads += 1
            self.refuse(400, "InvalidRequest", _NEEDS_CHECKSUM)
        else:
            if "uploadId" in query:
                bucket.parts[query["uploadId"]][int(query["partNumber"])] = body
            else:
                bucket.objects[key] = body
            self.reply(200, headers={"x-amz-checksum-sha256": checksum} if checksum else {})

    def list_objects(self, query):
        prefix, rows = query.get("prefix", ""), {}
        for key, data in sorted(self.server.objects.copy().items()):
            if key.startswith(prefix) and key > query.get("start-after", ""):
                folder, slash, _ = key.removeprefix(prefix).partition("/")
                if slash and "delimiter" in query:
                    rows[folder + slash] = f"<CommonPrefixes><Prefix>{prefix}{folder}/</Prefix></CommonPrefixes>"
                else:
                    time = "<LastModified>2026-01-01T00:00:00Z</LastModified>"
                    rows[key] = f"<Contents><Key>{key}</Key><Size>{len(data)}</Size>{time}</Contents>"
        self.reply(200, f"<ListBucketResult>{''.join(sorted(rows.values()))}</ListBucketResult>".encode())

    def refuse(self, status, code, message=""):
        self.reply(status, f"<Error><Code>{code}</Code><Message>{message}</Message></Error>".encode())

    def reply(self, status, body=b"", headers=None):
        with suppress(OSError):  # the client has hung up
            self.send_response(status)
            for name, value in {"content-length": str(len(body)), "etag": '"1"', **(headers or {})}.items():
                self.send_header(name, value)
            self.end_headers()
            self.wfile.write(b"" if self.command == "HEAD" else body)

    def log_message(self, *_):
        pass
