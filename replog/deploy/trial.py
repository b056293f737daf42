"""Tries the next image and files beside the running nodes, before any container changes."""

from __future__ import annotations

import difflib
import re
import shlex
from typing import Final

from replog.deploy import env_file
from replog.deploy.cluster import Cluster
from replog.deploy.containers import DISCARD
from replog.deploy.host import Failure, Result, Streams

_CHECK: Final = r"""
    exec 2>&1
    [ ! -e /opt/replog/build-warnings.txt ] || cat /opt/replog/build-warnings.txt
    settings=$(exec replog config check --json)
    app=$(printf %s "$settings" | python3 -c "import json, sys; print(json.load(sys.stdin)[\"process\"][\"app\"])")
    [ -n "$1" ] && [ "$app" != kv ] && [ -e $REPLOG_DATA_DIR/hard_state ] || exit 0
    replog check "$app" --data-dir $REPLOG_DATA_DIR ${2:-}"""
"""Runs in the new image, beside the running node. The key-value store has no user code to check."""
_PRINT_NEWER_VERSION: Final = """
import os
from replog.errors import FormatUnknown, StorageError
from replog.filesystem import OS_FILE_SYSTEM
from replog.storage import hard_state
try:
    hard_state.load(OS_FILE_SYSTEM, os.environ["REPLOG_DATA_DIR"])
except StorageError as error:
    if isinstance(error, FormatUnknown) and error.version > error.known:
        print(error.version, error.known)
"""
"""Prints the data's cluster version and the image's newest one, if the data's is higher.

It runs in the image to deploy, so it may use only names that replog 0.18.0 has too.
"""
_LIST_BACKUPS: Final = r"""
    case ${REPLOG_BACKUP_TO:-} in *://*) ;; *) exit 0 ;; esac
    echo "$REPLOG_BACKUP_TO"
    exec replog backup list "$REPLOG_BACKUP_TO" 2>&1"""
"""Prints the location of a backup that needs credentials, and fails unless it can read it."""
_OF_CLIENTS: Final = ("REPLOG_ENDPOINTS", "REPLOG_DIR", "REPLOG_USER", "REPLOG_ETCD_USER", "REPLOG_CERTIFICATES")
_DISCARDABLE: Final = re.compile(r"add '([^']+)' to the setting `discard`")
_UNKNOWN_DISCARD: Final = re.compile(r"note: `discard` names '([^']+)'")
_RESEMBLANCE: Final = 0.7


def check_release(cluster: Cluster, *, checks: bool, is_rollback: bool = False) -> None:
    """Raise `Failure` unless the nodes could start with their next image and settings."""
    nodes = cluster.current_nodes()
    cluster.applications()  # a mistake in their definition must show before a node stops
    cluster.issue_certificates(is_quiet=True)
    # The data of a node that is down may be outdated, or be the reason why it is down.
    node = next(filter(cluster.is_ready, nodes), nodes[0])
    cluster.host.say(f"Checking the release against the data of {node}.")
    _check_cluster_version(cluster, node)
    result = run_check(cluster, node, checks=checks, is_rollback=is_rollback)
    output = result.output.rstrip()
    if cluster.is_generated and not result.has_succeeded:
        output = _advise_discarding(cluster, output, is_rollback=is_rollback)
    if output:
        cluster.host.say(output, stderr=not result.has_succeeded)
    result.checked()
    if cluster.discard and (unknown := _UNKNOWN_DISCARD.findall(output)):
        raise Failure(f"there is nothing to discard at {', '.join(unknown)}; correct that, or leave it out")
    if checks:
        _check_backup_access(cluster, node)
    cluster.check_can_start(nodes)


def _check_cluster_version(cluster: Cluster, node: str) -> None:
    """Refuse an image whose replog cannot open the data of `node`, which need not be running."""
    printed = cluster.offline(node, "-c", _PRINT_NEWER_VERSION, program="python3", streams=Streams.QUIET).checked()
    if versions := re.search(r"(?m)^(\d+) (\d+)$", printed):
        raise Failure(
            f"the data has cluster version {versions[1]}, and the replog in that image supports only up to"
            f" {versions[2]}. That replog can only restore a backup from before its upgrade. To deploy the image's"
            f" code with the present replog, check it out and run: {cluster.program} upgrade"
        )


def _advise_discarding(cluster: Cluster, output: str, *, is_rollback: bool) -> str:
    """Put `--discard` into the remedy, and return the output of the check without its own advice.

    That is for a user who sets the variable by hand, or who can edit the code. A rollback cannot.
    """
    if not (needed := _DISCARDABLE.findall(output)):
        return output
    unknown = _UNKNOWN_DISCARD.findall(output)
    given = [each for each in cluster.discard.split(",") if each and each.partition("=")[0].strip() not in unknown]
    value = shlex.quote(",".join(dict.fromkeys([*given, *needed])))
    cluster.remedy += f". To delete that data, repeat this command with --discard {value}"
    lines = [line for line in output.splitlines() if f" {DISCARD}=" not in line]
    return "\n".join(
        f"{line.partition('. ')[0]}." if is_rollback and _DISCARDABLE.search(line) else line for line in lines
    )


def run_check(cluster: Cluster, node: str, *, checks: bool, is_rollback: bool) -> Result:
    """Check the settings, and with `checks` also the code against the data of `node`."""
    arguments = ("yes" if checks else "", *(("--rollback",) if is_rollback else ()))
    return cluster.offline(node, "-euc", _CHECK, "check", *arguments, program="sh", streams=Streams.QUIET)


def _check_backup_access(cluster: Cluster, node: str) -> None:
    """Refuse credentials that fail where the running node's work, as stale ones do."""
    new = cluster.offline(node, "-c", _LIST_BACKUPS, program="sh", streams=Streams.SILENT)
    if new.has_succeeded:
        return
    old = cluster.inside(node, "sh", "-c", _LIST_BACKUPS, streams=Streams.SILENT)
    location, _, error = new.output.strip().partition("\n")
    if old.has_succeeded and location and old.output.splitlines()[:1] == [location]:
        raise Failure(
            f"{node} can read its backup, but could not with the secrets and settings of this release: {error}\n"
            "Correct the credentials, or deploy them all the same with --no-check."
        )


def check_own_files(cluster: Cluster) -> None:
    """Raise `Failure` if a variable in the clone's files would not do what its author has meant."""
    _check_dotenv(cluster)
    for file in (*cluster.settings_files, cluster.secrets_file) if cluster.is_generated else ():
        if env_file.recorded(cluster.host, file).get(DISCARD):
            raise Failure(
                f"{DISCARD} in {file} would confirm a deletion for every later release too. Remove that line, and"
                " pass the paths to this command with --discard"
            )


def _check_dotenv(cluster: Cluster) -> None:
    """Compose drops a variable of `.env` that no file names, such as a backup's recipients."""
    host = cluster.host
    passed = (
        [] if cluster.is_generated else (host.read(f"{cluster.checkout}/cluster/compose-settings.env") or "").split()
    )
    texts = [host.read(name) or "" for name in cluster.compose_files()]
    used = {*passed, *_OF_CLIENTS, *re.findall(r"\w+", "\n".join([*texts, host.read_all("*.y*ml")]))}
    own = "\n".join(host.read(name) or "" for name in (*cluster.settings_files, cluster.secrets_file))
    used.update(*re.findall(r"(?m)\$\{?(\w+)|^(\w+)\s*$", own))
    if not (unused := [name for name in env_file.recorded(host) if name.startswith("REPLOG_") and name not in used]):
        return
    if cluster.is_generated:
        from replog.server.config_file import all_variables  # a checkout has only the standard library

        passed = all_variables()
    settings = [name.removeprefix("REPLOG_") for name in passed if name.startswith("REPLOG_")]
    move = f"move it to {cluster.settings_files[-1]}" if cluster.is_generated else ""
    problems = []
    for name in unused:
        similar = difflib.get_close_matches(name.removeprefix("REPLOG_"), settings, n=1, cutoff=_RESEMBLANCE)
        if name in passed or (move and name.startswith("REPLOG_APP_")):
            problems.append(f"{name} in .env reaches no node; {move}, or remove it")
        elif similar:
            problems.append(f"{name} in .env is no setting; rename it to REPLOG_{similar[0]}{move and ' and '}{move}")
    if problems:
        raise Failure("\n".join(problems))
