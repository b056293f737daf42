"""Errors of backups and of the stores that hold them."""

from __future__ import annotations

from replog.errors.operators import OperatorError


class BackupError(OperatorError):
    """Base class of backup errors. The message names the location, and never a credential."""


class BackupCorrupt(BackupError):
    """A backup is truncated, fails a checksum, or lacks one of its files.

    Use another backup, or restore to an earlier point. `replog backup verify` lists all defects.
    """


class BackupNotFound(BackupError):
    """There is no backup at the location, or the requested point does not select exactly one.

    `replog backup list` shows what can be restored.
    """


class BackupStoreFailed(BackupError):
    """The folder or object store is unreachable or full, or it rejected the credentials."""


class BackupKeyMismatch(BackupError):
    """A file is encrypted and no given key opens it, or a key was given and it is not encrypted.

    Pass the private keys as `identities`. `allow_unencrypted` accepts plain files beside them.
    """
