"""Lets the fingerprints of several hosts count as one code version, from cluster version 14 on.

Suppose that each host has its own `settings.py`. No fingerprint then has a majority, so only one
node would ever be exact. The leader recognizes such files, and logs each member's fingerprint as a
name of the version in force (`Hosts`).

The files are not simply ignored, because commands may read them. A member whose fingerprint changes
runs other code, and the members that have changed alike take over together, as in any rollout.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Hashable, Mapping
from typing import Final

from msgspec.structs import replace

from replog.replica.messages import CodeReport
from replog.replica.sessions.code import CodeRecord, Hosts
from replog.types import Membership, NodeId

_Reports = Mapping[NodeId, CodeReport]
_VOTERS_MIN: Final = 3
"""Two voters that differ may as well be halfway through a deployment."""


def differing_files(one: CodeReport, other: CodeReport) -> set[str]:
    """Return the files and distributions in which two nodes differ, as far as that is known."""
    return {name for name, _ in one.files.items() ^ other.files.items()} if one.files and other.files else set()


def _release(report: CodeReport, per_host: Collection[str]) -> Hashable:
    """Return a value that is equal for the nodes that differ only in the files `per_host`."""
    runtime = report.fingerprint.partition(" ")[2]
    return runtime, frozenset(each for each in report.files.items() if each[0] not in per_host)


def with_common_versions(reports: _Reports, record: CodeRecord) -> dict[NodeId, CodeReport]:
    """Give the nodes that run the same release one version, so that they can form a majority."""
    found, hosts, versions = dict(reports), record.hosts, dict[Hashable, str]()
    for node, each in sorted(reports.items()) if hosts.files else ():
        if each.since > record.since:
            continue  # it is past a later switch, which has named its version
        if each.fingerprint in hosts.fingerprints.values():
            found[node] = replace(each, version=record.version)
        elif each.files and each.version != record.version:
            release = _release(each, hosts.files), each.fingerprint in hosts.previous
            found[node] = replace(each, version=versions.setdefault(release, each.fingerprint))
    return found


def after_switch(version: str, reports: _Reports, record: CodeRecord) -> Hosts:
    """Return the `Hosts` of an entry that puts `version` in force."""
    hosts = record.hosts
    if version == record.version or not hosts.files:
        return hosts
    if not (same := _fingerprints_of(version, reports)):  # the nodes now set `code_version`
        return Hosts(shared_files=hosts.shared_files)
    return replace(hosts, fingerprints=same, previous=tuple(sorted(hosts.fingerprints.values())))


def updated(leader: NodeId, reports: _Reports, record: CodeRecord, membership: Membership) -> Hosts:
    """Return what the deciding `leader` should record about the version in force."""
    own, hosts, same = reports[leader], record.hosts, _fingerprints_of(record.version, reports)
    if not own.files or len(same) == len(reports):
        return hosts
    voters, files = membership.all_voters, set(hosts.files)
    known = [each for node, each in reports.items() if node in voters and each.files]
    counts = Counter(item for each in known for item in each.files.items())
    differing = {name for each in known for name in differing_files(own, each)} - files
    shared = {name for (name, _), count in counts.items() if count > len(voters) // 2}
    hosts = replace(hosts, shared_files=tuple(sorted({*hosts.shared_files, *(differing & shared)})))
    if len(known) == len(voters) >= _VOTERS_MIN and not any(_is_deploying(each, record) for each in known):
        repeated = {name for (name, _), count in counts.items() if count > 1}
        files |= differing.difference(hosts.shared_files, repeated)
    joining = {
        node: each.fingerprint
        for node, each in reports.items()
        if files and each.files and _release(each, files) == _release(own, files)
        if node not in same and node not in hosts.fingerprints and each.fingerprint not in hosts.previous
        if each.is_suspended or not each.is_switch_due
    }
    if not joining:
        return hosts
    fingerprints = {
        node: each for node, each in (hosts.fingerprints | same | joining).items() if node in membership.members
    }
    return replace(hosts, files=tuple(sorted(files)), fingerprints=fingerprints)


def _fingerprints_of(version: str, reports: _Reports) -> dict[NodeId, str]:
    return {node: each.fingerprint for node, each in reports.items() if each.version == version and each.fingerprint}


def _is_deploying(report: CodeReport, record: CodeRecord) -> bool:
    return report.is_stopping or report.is_suspended or report.is_switch_due or report.differs_at > record.since
