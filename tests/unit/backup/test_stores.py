"""Locations, and the errors of an S3 store. `tests/fault/test_backup_s3.py` uses a real server."""

import errno
import ssl
import sys
import traceback
from contextlib import contextmanager, nullcontext, suppress
from datetime import timedelta
from http.server import BaseHTTPRequestHandler, HTTPServer, ThreadingHTTPServer
from threading import Event, Thread

import pytest

from replog.backup import Catalog, s3
from replog.backup.location import parse_location
from replog.backup.store import open_store
from replog.config import MIB
from replog.errors import BackupNotFound, BackupStoreFailed, ConfigError
from replog.system import posix
from tests.support.certificates import Authority
from tests.support.s3_server import ACCESS_KEY, SECRET_KEY, use_credentials


class Denying(BaseHTTPRequestHandler):
    """Repeats the request's credentials in its error, as S3 does."""

    def do_GET(self):
        body = f"<Error><Code>SignatureDoesNotMatch</Code><Request>{self.headers}</Request></Error>".encode()
        self.send_response(403)
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass


class Accepting(BaseHTTPRequestHandler):
    """An empty bucket that records the requests. Its server's `before` hook can return a status."""

    def respond(self):
        size = len(self.rfile.read(int(self.headers.get("content-length", 0))))
        self.server.requests.append((self.command, self.path, size))
        status = self.server.before(self) or {"HEAD": 404}.get(self.command, 200)
        body = b"" if self.command == "HEAD" else b"<Result><UploadId>1</UploadId><ETag>1</ETag></Result>"
        with suppress(OSError):
            self.send_response(status)
            self.send_header("etag", '"1"')
            self.send_header("content-length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

    do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = respond  # noqa: N815

    def log_message(self, *_):
        pass


@contextmanager
def accepting(tls=None):
    with ThreadingHTTPServer(("127.0.0.1", 0), Accepting) as server:
        server.requests, server.before = [], lambda _: None
        if tls is not None:
            server.socket = tls.wrap_socket(server.socket, server_side=True)
        server.endpoint = f"{'https' if tls else 'http'}://127.0.0.1:{server.server_port}"
        server.url = f"s3://bucket/x?endpoint={server.endpoint}"
        Thread(target=server.serve_forever, args=(0.01,)).start()
        try:
            yield server
        finally:
            server.shutdown()


@pytest.fixture
def bucket(monkeypatch):
    use_credentials(monkeypatch)
    monkeypatch.setattr(s3, "_RETRIES", 0)
    with accepting() as server:
        yield server


def put(url, size, **options):
    upload = open_store(parse_location("url", url)).upload("file", **options)
    upload.write(bytes(size))
    upload.commit()


@pytest.fixture
def server(monkeypatch):
    use_credentials(monkeypatch)
    monkeypatch.setattr(s3, "_RETRIES", 0)
    with HTTPServer(("127.0.0.1", 0), Denying) as server:
        server.timeout = 30
        server.url = f"s3://bucket/x/?endpoint=http://127.0.0.1:{server.server_port}"
        yield server


@pytest.mark.parametrize(
    ("text", "shown", "is_folder"),
    [
        (' "backups/today.rbk" ', "backups/today.rbk", False),
        ("file:///var/my%20backups/", "/var/my backups/", True),
        ("S3://bucket", "s3://bucket/", True),
        ("s3://bucket//a//b/?Region=eu-west-1&endpoint=http://[::1]:9000", "s3://bucket/a/b", True),
    ],
)
def test_ordinary_spellings_of_a_location_are_accepted(text, shown, is_folder):
    location = parse_location("DEST", text)
    assert (str(location), location.is_folder) == (shown, is_folder)


@pytest.mark.parametrize("text", ["", "s3://", "s3://b/../c", "gs://b/c", "s3://b?endpoint=host", "s3://b?regio=x", 7])
def test_an_invalid_location_names_its_source(text):
    with pytest.raises(ConfigError, match=r"^DEST: "):
        parse_location("DEST", text)


def test_credentials_that_the_server_repeats_are_not_shown(server, monkeypatch):
    monkeypatch.setenv("AWS_SESSION_TOKEN", "dummy-token")
    thread = Thread(target=server.handle_request)
    thread.start()
    with pytest.raises(BackupStoreFailed, match=r"access denied.*\(403 SignatureDoesNotMatch\)") as caught:
        Catalog(server.url)
    thread.join()

    printed = "".join(traceback.format_exception(caught.value))
    assert not any(secret in printed for secret in (ACCESS_KEY, SECRET_KEY, "dummy-token"))


def test_a_server_that_is_down_is_named(server):
    server.server_close()
    with pytest.raises(
        BackupStoreFailed, match=r"s3://bucket/x at http://127.0.0.1:\d+: cannot list: connection refused"
    ):
        Catalog(server.url)


@pytest.mark.parametrize(
    ("keys", "error"), [(("", ""), "no credentials"), (("key", ""), "set both"), (("key\r", "x"), "line break")]
)
def test_unusable_credentials_are_refused_before_a_client_exists(server, monkeypatch, keys, error):
    monkeypatch.setattr(s3, "obstore", None)
    use_credentials(monkeypatch, *keys)
    with pytest.raises(BackupStoreFailed, match=error):
        Catalog(server.url)


@pytest.mark.parametrize("variable", ["AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_CONTAINER_CREDENTIALS_FULL_URI"])
def test_half_of_a_role_is_accepted_with_a_warning(server, monkeypatch, caplog, variable):
    monkeypatch.setattr(s3, "obstore", None)
    use_credentials(monkeypatch, "", "")
    monkeypatch.setenv(variable, f"http://127.0.0.1:{server.server_port}")
    s3._check_credentials(parse_location("SOURCE", server.url))  # a client would query the metadata service
    assert f"set both of {variable} and AWS_" in caplog.text


@pytest.mark.parametrize("variable", ["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"])
def test_the_endpoint_in_the_url_overrides_the_environment(bucket, variable, monkeypatch):
    with accepting() as other:
        monkeypatch.setenv(variable, other.endpoint)
        put(bucket.url, 1)
        put(bucket.url, MIB)

    assert (len(bucket.requests), other.requests) == (2, [])


def test_a_key_that_may_not_be_read_is_absent_if_a_listing_says_so(bucket):
    bucket.before = lambda request: 403 if request.command == "HEAD" else None

    put(bucket.url, 1, replace=False)
    with pytest.raises(BackupNotFound, match="no backup found"):
        Catalog(bucket.url)


@pytest.mark.parametrize("size", [MIB, 9 * MIB], ids=["one request", "multipart"])
def test_a_large_upload_may_take_longer_than_a_response(bucket, size, monkeypatch):
    monkeypatch.setattr(s3, "_REQUEST_TIMEOUT", timedelta(seconds=0.05))
    bucket.before = lambda _: Event().wait(0.15)

    put(bucket.url, size)


def test_a_silent_server_fails_a_small_upload_and_a_read(bucket, monkeypatch):
    monkeypatch.setattr(s3, "_REQUEST_TIMEOUT", timedelta(seconds=0.05))
    done = Event()
    bucket.before = lambda _: done.wait(60) and None
    try:
        with pytest.raises(BackupStoreFailed, match="timed out"):
            put(bucket.url, 1)
        with pytest.raises(BackupStoreFailed, match="timed out"):
            open_store(parse_location("url", bucket.url)).read("file", 0, MIB)
    finally:
        done.set()


def test_parts_grow_so_that_a_huge_file_needs_at_most_10_000(bucket):
    put(bucket.url, 25 * MIB, size_hint=100_000 * MIB)

    assert max(size for _, _, size in bucket.requests) > 10 * MIB


def test_deleting_needs_no_bulk_request(bucket):
    bucket.before = lambda request: 501 if request.command == "POST" else None

    open_store(parse_location("url", bucket.url)).delete(["a", "b"])

    assert sorted(bucket.requests) == [("DELETE", "/bucket/x/a", 0), ("DELETE", "/bucket/x/b", 0)]


def test_the_certificate_of_a_server_is_checked_against_aws_ca_bundle(monkeypatch, tmp_path):
    use_credentials(monkeypatch)
    monkeypatch.setattr(s3, "_RETRIES", 0)
    files = Authority(tmp_path).node("n1")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(files.certificate, files.key)
    with accepting(context) as server:
        with pytest.raises(BackupStoreFailed, match="certificate is not trusted"):
            put(server.url, 1)
        monkeypatch.setenv("AWS_CA_BUNDLE", files.authority)
        put(server.url, 1)


@pytest.mark.parametrize("content", [b"", b"not a certificate"])
def test_a_ca_bundle_that_the_server_does_not_need_may_be_unusable(bucket, tmp_path, monkeypatch, content):
    (tmp_path / "bundle").write_bytes(content)
    monkeypatch.setenv("AWS_CA_BUNDLE", str(tmp_path / "bundle"))
    put(bucket.url, 1)


def test_without_the_extra_the_error_says_how_to_install_it(server, monkeypatch):
    monkeypatch.setitem(sys.modules, "replog.backup.s3", None)
    with pytest.raises(BackupStoreFailed, match=r"pip install 'replog\[s3\]'"):
        Catalog(server.url)


@pytest.mark.parametrize(("number", "is_tolerated"), [(errno.EINVAL, True), (errno.ENOTSUP, True), (errno.EIO, False)])
def test_a_share_need_not_support_syncing_a_directory(tmp_path, monkeypatch, number, is_tolerated):
    def sync(_):
        raise OSError(number, "refused")

    monkeypatch.setattr(posix, "_directory_sync", sync)

    with nullcontext() if is_tolerated else pytest.raises(BackupStoreFailed):
        open_store(parse_location("DEST", str(tmp_path))).upload("new/one.rbk").commit()

    assert (tmp_path / "new/one.rbk").exists() == is_tolerated
