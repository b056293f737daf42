"""The command line of `cluster/compose.sh`. That of `replog compose` needs typer."""

from __future__ import annotations

import re
import sys
from collections.abc import Sequence
from typing import Final, NoReturn

from replog.deploy import backups, local_authority, project_name, recovery, scaling, start_lock, upgrade
from replog.deploy.cluster import FIVE, operating
from replog.deploy.host import Failure, Host
from replog.deploy.one_host import OneHost
from replog.deploy.relay import RelayedHost

_UPGRADE_OPTIONS: Final = r"( --no-build| --no-check| --verbose| --without[ =]\w+)*"
_USAGE: Final = """\
usage: {0} COMMAND

  setup [NAME]                give this checkout its own project, images and backup directory
  upgrade [OPTION]...         deploy new code and settings, one node at a time
      --no-build              use the image as it is
      --no-check              deploy even if replog check rejects the application
      --verbose               show the output of the build and of Compose
      --without NODE          leave out a node that is broken or stuck; writes may then pause
  certificates --new-ca       replace a lost or leaked CA; this cuts off every client
  page                        open the status page for a browser on this machine
  keygen FILE                 write a new private backup key to FILE, and print its public key
  scale 3|5                   run this many nodes
  recover                     stop all nodes, and show what each log has
  recover NODE --yes          continue from NODE's log; this can lose writes
  backup COMMAND ARGUMENT...  create, list, log or verify, as for replog backup; --identity may be on this machine
  restore SOURCE [OPTION]...  replace all data; options as for replog backup restore
      --no-check              do not first try whether your code can replay the backup
  unlock                      abandon an unfinished recovery or restore; empty nodes can then found a cluster"""


def _dispatch(cluster: OneHost, arguments: Sequence[str]) -> None:
    match arguments:
        case ["setup"] | ["setup", _]:
            project_name.setup(cluster, "".join(arguments[1:]))
        case ["upgrade", *options] if re.fullmatch(_UPGRADE_OPTIONS, joined := " ".join(["", *options])):
            cluster.leave_out(re.findall(r"--without[ =](\S+)", joined))
            cluster.is_verbose = "--verbose" in options
            upgrade.upgrade(cluster, builds="--no-build" not in options, checks="--no-check" not in options)
        case ["certificates", "--new-ca"]:
            local_authority.replace(cluster)
        case ["page"]:
            cluster.serve_status_page()
        case ["keygen", path] if path:
            backups.keygen(cluster, path)
        case ["scale", "3" | "5" as size]:
            scaling.scale(cluster, int(size))
        case ["recover"]:
            recovery.show_logs(cluster)
        case ["recover", node, "--yes"] if node in FIVE:
            recovery.recover(cluster, node)
        case ["backup", "create" | "list" | "log" | "verify" as command, *options] if options:
            backups.backup(cluster, command, options)
        case ["restore", *options] if options:
            recovery.restore(cluster, options)
        case ["unlock"]:
            start_lock.abandon(cluster)
        case ["-h" | "--help"]:
            cluster.host.say(_USAGE.format(cluster.program))
        case _:
            cluster.host.say(_USAGE.format(cluster.program), stderr=True)
            raise Failure(exit_code=2)


def main(place: str, program: str, checkout: str, *arguments: str) -> NoReturn:
    """`place` is where this process runs: on the `host`, or in a `container`."""
    try:
        with operating(OneHost(Host() if place == "host" else RelayedHost(), program, checkout)) as cluster:
            _dispatch(cluster, arguments)
    except Failure as failure:
        sys.exit(failure.exit_code)
    except KeyboardInterrupt:
        sys.exit(1)
    sys.exit(0)
