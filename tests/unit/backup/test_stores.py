"""Locations, and the errors of an S3 store. `tests/fault/test_backup_s3.py` uses a real server."""

import sys
import traceback
from http.server import BaseHTTPRequestHandler, HTTPServer
from threading import Thread

import pytest

from replog.backup import Catalog, s3
from replog.backup.location import parse_location
from replog.errors import BackupStoreFailed, ConfigError
from tests.s3_server import ACCESS_KEY, SECRET_KEY, use_credentials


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


def test_without_the_extra_the_error_says_how_to_install_it(server, monkeypatch):
    monkeypatch.setitem(sys.modules, "replog.backup.s3", None)
    with pytest.raises(BackupStoreFailed, match=r"pip install 'replog\[s3\]'"):
        Catalog(server.url)
