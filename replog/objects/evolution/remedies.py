"""The messages that tell a developer what to declare for an incompatible change."""

from __future__ import annotations

import re
import shlex
from collections.abc import Mapping, Sequence
from typing import Final

from replog.objects.encoding.schema import Difference
from replog.text.escaping import readable

_ROLLED_BACK: Final = "If this is an older version of the application, start the newer one"
_CORRECTING: Final = "deploy a corrected version"
_DISCARD_ADVICE: Final = re.compile(r"add '([^']+)' to the setting `discard`")


def _discarding(path: str) -> str:
    return f", or add {path!r} to the setting `discard` to delete that data"


def are_discardable(problems: list[str]) -> bool:
    """Whether the setting `discard` solves all `problems`."""
    return all(map(_DISCARD_ADVICE.search, problems))


def with_setting(problems: list[str], discarded: Mapping[str, str]) -> list[str]:
    """If `discard` solves all `problems`, append its value, with what is `discarded` already."""
    if not are_discardable(problems):
        return problems
    found = map(_DISCARD_ADVICE.search, problems)
    present = [f"{path}={member}" if member else path for path, member in discarded.items()]
    value = ",".join(dict.fromkeys([*present, *(each[1] for each in found if each)]))
    return [*problems, f"To roll back and delete all of that, start each node with REPLOG_DISCARD={shlex.quote(value)}"]


def unknown_discard(path: str) -> str:
    """The note on a path in the setting `discard` that is probably misspelt."""
    return f"`discard` names {path!r}, which neither the cluster nor this code has"


def missing(path: str) -> str:
    """The message for a stored attribute, field or parameter that the code lacks."""
    owner, _, name = path.rpartition(".")
    target = "method" if owner.endswith("()") else "class"
    return (
        f"{path} is stored, but the code does not have it. Declare @replog.renamed_from(new_name={name!r}) or"
        f" @replog.removed({name!r}) on its {target}; the latter discards its values. {_ROLLED_BACK}"
        + ("" if "()" in path else _discarding(path))
    )


def moved_by_migration(path: str, version: int) -> str:
    """The message for a missing attribute or field that `discard` must not be advised for."""
    return (
        f"{path} is stored, but the code does not have it. A migration has filled it, so it may hold the only copy of"
        f" earlier data. {_undoing(version)}. If you have renamed it or no longer need it, declare that on its class"
    )


def migrated_further(name: str, version: int, own_version: int, *, has_same_state: bool) -> str:
    """The message for code that lacks a migration which has changed the data that it reads."""
    tidied = (
        f". Only if this is no rollback, and the code expects the migrated values, declare"
        f" @replog.removed(migrations={version}) for the deleted migrations. Every node then needs a snapshot from"
        f" after the migration, and the next migration is number {version + 1}"
    )
    return (
        f"{name} was migrated to version {version}, but the code has version {own_version}. Start the newer version of"
        f" the application. {_undoing(version)}{tidied * has_same_state}"
    )


def _undoing(version: int) -> str:
    return (
        f"To roll back, copy the newer class into this code, and convert the data back in a"
        f" @replog.migration({version + 1}, previous=NewerClass). Then run `replog snapshot take` on each node."
        " The release after that declares"
        f" @replog.removed(migrations={version + 1}), and numbers its own migration {version + 2}"
    )


def skipped_migration(path: str, migration: int, version: int) -> str:
    return (
        f"{path} was filled by the migration to version {migration} and has been discarded since, but that migration"
        f" does not run again. Fill it in a @replog.migration({version + 1})"
    )


def revived(path: str) -> str:
    """The message for code that has an object, attribute or field which a release has removed."""
    owner, _, name = path.rpartition(".")
    where = "on its class" if owner else "among the node's objects"
    return (
        f"{path} was removed by a release, so its values are lost, and this code would continue with initial ones."
        f" To add it anew, declare replog.removed({name!r}) {where} beside it, or fill it in a migration."
        f" {_ROLLED_BACK}, or add {path!r} to the setting `discard` to accept that loss"
    )


def possibly_revived(path: str) -> str:
    """The note for code that has a name which the running release of an earlier cluster lacks."""
    return (
        f"{path} was removed or discarded by the running release, and starts again with its initial value. If this"
        " is a rollback, and the code depends on the former value, compute that in a migration"
    )


def removed_before_renewal(path: str) -> str:
    """The message for code that removes a name which a release has added anew."""
    return (
        f"{path} was added anew after a release had removed it, and this code would delete its new values."
        f" {_ROLLED_BACK}{_discarding(path)}"
    )


def other_migration(migration: str, version: int, known: Sequence[str], stored_version: int) -> str:
    """The message for a migration whose number another one has taken, as on another branch."""
    return (
        f"{migration} would never run, because the cluster has reached version {version} with another migration,"
        f" {known[0]}. If this one replaces that one, as after a rename or a squash, declare"
        f" @replog.renamed_from({known[0]!r}) on it. If it is new, keep that one as it was, and number this one"
        f" {stored_version + 1}"
    )


def failed(doing: str, error: BaseException) -> str:
    """The message for an exception of the application's code during a migration."""
    return f"{doing} failed: {type(error).__name__}: {readable(error)}; {_CORRECTING}"


def in_replay(problem: str) -> str:
    """Return `problem` with the remedy that applies if the log shows the migration as done."""
    return problem.replace(
        _CORRECTING,
        "it has run before, and is repeated only to replay the log. Run `replog snapshot take` on each node while"
        " the deployed code runs, and check again",
    )


def repeated_migration(migration: str, version: int, earlier: int) -> str:
    return (
        f"{migration} has already run as the migration to version {earlier}, and would run again for version"
        f" {version}. Give it its former number, or another name if it should run twice"
    )


def early_read(migration: str, source: str) -> str:
    return (
        f"{migration} reads {source} as it is before its own pending migrations. If it needs their results, first"
        " deploy a release that has only those"
    )


def edited_migration(migration: str, version: int, stored_version: int, code: str) -> str:
    """The message for a migration whose body differs from the one that has run."""
    return (
        f"{migration} has changed since the cluster reached version {version}, and the change would never run. If the"
        f" data needs it, restore that migration, and make the change in a @replog.migration({stored_version + 1})."
        f" Otherwise confirm it with @replog.migration({version}, confirmed_edit={code!r})"
    )


def migration_needs_version_16(name: str) -> str:
    return (
        f"the added object {name} has a migration that reads another object, which needs cluster version 16. Upgrade"
        " replog on all members first"
    )


def missing_first_migration(name: str, version: int) -> str:
    """The message for code that cannot replay the migrations of an added object."""
    return (
        f"{name} was added at version {version}, and the code lacks its migrations from there; keep them until this"
        " node has taken a snapshot since. To take one, stop the node cleanly or run `replog snapshot take`, while it"
        " has the code with the migrations"
    )


def missing_member(path: str, fallback: str) -> str:
    """The message for stored values that an enum or a `Literal` lacks. A flag has no `fallback`."""
    replacing = (
        f", or add {f'{path}={fallback}'!r} to the setting `discard`, which replaces those values by {fallback} or"
        " whichever member you name, and deletes them from sets and keys"
    )
    return (
        f"{path} may hold a member that the code does not have. Keep that member until a migration has replaced its"
        f" values. {_ROLLED_BACK}{replacing * bool(fallback)}"
    )


def missing_object(name: str) -> str:
    return (
        f"the object {name} is stored, but the code does not have it. Declare @replog.renamed_from({name!r}) on its"
        f" class, or replog.named(..., renamed_from={name!r}); to discard it, add replog.removed({name!r}) to the"
        f" node's objects. {_ROLLED_BACK}{_discarding(name)}"
    )


def missing_method(name: str) -> str:
    """The message for a command or query that callers may use, and that the code lacks."""
    old = name.rpartition(".")[2]
    return (
        f"the cluster uses {name}, which this version of the application does not have. Declare"
        f" @replog.renamed_from({old!r}) on its successor, or @replog.removed({old!r}) on the class once nothing calls"
        f" it and every node has taken a snapshot since. {_ROLLED_BACK}"
    )


def undone_method(name: str) -> str:
    """For a command or query that a later release has added or changed."""
    return f"after the rollback, callers of {name} fail if they rely on the later release; roll those back too"


def unseen_values(change: Difference) -> str:
    """For a narrower type, if the check of a rollback has skipped calls."""
    return (
        f"{change.path} changed {change.detail}, and calls that this code cannot read may have stored values that do"
        " not fit. Stop the callers that rely on the later release, run `replog snapshot take` on each node, and repeat"
        " the check"
    )


def removed_but_logged(name: str) -> str:
    """For a call in the log of a command that is declared as removed."""
    return (
        f"{name} is declared as removed, but the log has a call of it that this node must replay. Keep the command, or"
        " start the previous version and run `replog snapshot take` on each node first"
    )


def unreadable(problem: str, version: int) -> str:
    """The message for state whose type has changed. `version` is the class's state version."""
    return (
        f"{problem}. To change a type, keep the old class and declare @replog.migration({version + 1},"
        " previous=OldClass)"
    )


def rounded(path: str) -> str:
    """The message for an `int` that is widened to `float` before cluster version 7."""
    return (
        f"{path} is widened to float, which rounds integers above 2**53 in data from before cluster version 7. Wait"
        " until that version is in force, and run `replog snapshot take` on each node first"
    )


def changed_default(path: str, old: str, new: str) -> str:
    """The message for a changed default of a field or parameter that data in the log lacks."""
    return (
        f"the default of {path} changed from {old} to {new}, and the log has data from before it was added, which"
        " other nodes completed with the old default. Restore it, or first run `replog snapshot take` on each node"
    )


def reassigned(difference: Difference) -> str:
    """The message for an enum member that has taken the value of a deleted one."""
    return (
        f"{difference.path} changed {difference.detail}, which stood for a member that was deleted. Give the remaining"
        " members their old values"
    )


def of_state(difference: Difference, version: int) -> str:
    if difference.kind == "missing":
        return missing(difference.path)
    if difference.kind == "required":
        return f"{difference.path} is new, so stored values lack it; give it a default"
    return unreadable(f"{difference.path} changed {difference.detail}", version)


def of_parameters(difference: Difference) -> str:
    if difference.kind == "missing":
        return missing(difference.path)
    if difference.kind == "required":
        return f"{difference.path} is new, so earlier calls lack it; give it a default"
    remedy = "keep the old method, and give the changed one a new name, or restore the type"
    return f"{difference.path} changed {difference.detail}; {remedy}"
