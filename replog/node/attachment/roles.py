"""`RequestRoles`: the roles that a node's services require for commands and queries."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from functools import partial
from itertools import islice
from typing import Final

from replog.replica.application.failures import Failures
from replog.security.identity import ClientRole
from replog.service import Service
from replog.service.built_in import BuiltInService
from replog.system.interrupts import reraise_if_interrupt

ForAdmins = Callable[[Sequence[bytes]], str]
"""Returns the names of the commands in a batch that need an admin; empty if none does."""
_DESCRIBED_MAX: Final = 8
_NAME_CHARACTERS_MAX: Final = 60


def overrides(service: Service, method: str) -> bool:
    return getattr(getattr(service, method), "__func__", None) is not getattr(Service, method)


class RequestRoles:
    """The strictest service decides, and a request that one cannot classify needs an admin."""

    def __init__(self, services: Sequence[Service], failures: Failures) -> None:
        self._failures = failures
        self._for_commands = [each for each in services if overrides(each, "command_role")]
        self._for_queries = [each for each in services if overrides(each, "query_role")]
        self.restricts_queries = bool(self._for_queries)
        self.are_custom = not all(isinstance(each, BuiltInService) for each in self._for_commands + self._for_queries)
        """An application has set roles, which a front end such as etcd's API would not check."""
        self.for_admins: ForAdmins | None = None
        """None if every command is for writers."""
        for service in self._for_commands:
            for_batch = service.for_admins if isinstance(service, BuiltInService) else None
            self.add(for_batch or partial(self._admin_commands, service))

    def add(self, check: ForAdmins) -> None:
        """Require an admin for further commands. No check can exempt those of another."""
        if (earlier := self.for_admins) is None or earlier is check:
            self.for_admins = check
        else:
            self.for_admins = lambda commands: _listed([earlier(commands), check(commands)])

    def targets(self, commands: Sequence[bytes]) -> str:
        """What the first admin commands among `commands` act on."""
        return "; ".join(
            target for service in self._for_commands for _, target in self._described(service, commands) if target
        )

    def for_queries(self, requests: Iterable[bytes]) -> ClientRole:
        needed = ClientRole.READER
        for request in requests:
            for service in self._for_queries:
                if not needed.allows(role := self._role("query_role", service.query_role, request) or ClientRole.ADMIN):
                    needed = role
        return needed

    def _admin_commands(self, service: Service, commands: Sequence[bytes]) -> str:
        return _listed([name for name, _ in self._described(service, commands)])

    def _described(self, service: Service, commands: Sequence[bytes]) -> Iterable[tuple[str, str]]:
        found = (
            self._describe(service, command) if role else ("malformed command", "")
            for command in commands
            if (role := self._role("command_role", service.command_role, command)) in (ClientRole.ADMIN, None)
        )
        return islice(found, _DESCRIBED_MAX)

    def _role(self, hook: str, classify: Callable[[bytes], object], request: bytes) -> ClientRole | None:
        try:
            role = classify(request)
            return role if type(role) is ClientRole else ClientRole(role)
        except BaseException as error:  # noqa: BLE001 - a client's bad request must fail alone
            reraise_if_interrupt(error)
            self._failures.add(hook, None, error)
            return None

    def _describe(self, service: Service, command: bytes) -> tuple[str, str]:
        """The name is never empty, since that would mean that a writer may send the command."""
        try:
            name, target = service.describe_command(command)
            return str(name)[:_NAME_CHARACTERS_MAX] or "admin command", str(target or "")
        except BaseException as error:  # noqa: BLE001 - the command is authorized and audited all the same
            reraise_if_interrupt(error)
            self._failures.add("describe_command", None, error)
            return "admin command", ""


def _listed(names: Iterable[str]) -> str:
    return ", ".join(dict.fromkeys(filter(None, names)))
