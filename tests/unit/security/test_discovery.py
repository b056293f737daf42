"""Errors for a directory of client certificates."""

import errno
import os

import pytest

from replog.errors import ConfigError
from replog.security.discovery import in_directory


@pytest.mark.parametrize(
    ("number", "words"),
    [
        (errno.EACCES, "Permission denied"),
        (errno.EIO, "Input/output error"),
        (errno.ENOENT, "a directory with tls.crt"),
    ],
)
def test_an_inaccessible_directory_is_not_reported_as_empty(monkeypatch, number, words):
    def stat(*_, **__):  # root is never denied access
        raise OSError(number, os.strerror(number))

    with monkeypatch.context() as patch:
        patch.setattr(os, "stat", stat)
        with pytest.raises(ConfigError) as refused:
            in_directory("me")

    assert words in str(refused.value)
