"""`manage.py dbshell`, which runs `replog sql`."""

from __future__ import annotations

import os
import sys
from typing import Any, Final

from django.core.management import CommandError
from django.db.backends.base.client import BaseDatabaseClient

from replog.django.options import connect_options

_FLAGS: Final = {"cluster": "--endpoints", "tls": "--certificates", "timeout": "--timeout"}


class DatabaseClient(BaseDatabaseClient):
    executable_name = "replog"

    def runshell(self, parameters: list[str]) -> None:
        if self.connection.settings_dict["NAME"]:
            self.connection.check_name()
        super().runshell(parameters)
        if any(each.partition("=")[0] == "--import" for each in parameters):
            self.connection.claim_name()

    @classmethod
    def settings_to_cmd_args_env(cls, settings_dict: dict[str, Any], parameters: list[str]) -> tuple[list[str], None]:
        options = connect_options(settings_dict)
        if not isinstance(options.get("tls") or "", str | os.PathLike):
            raise CommandError("dbshell needs the option tls as the path of a directory")
        flags = [f"{flag}={options[name]}" for name, flag in _FLAGS.items() if options.get(name) is not None]
        return [sys.executable, "-P", "-m", "replog_program", "sql", *flags, *parameters], None
