"""`check_upgrade`: the check of `replog check`, for test suites."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor

from replog.errors import IncompatibleSchema
from replog.filesystem import expand_home
from replog.objects.machine import Objects
from replog.objects.replicated import Replicated
from replog.security.discovery import Tls
from replog.server.state_machine import load_application
from replog.server.upgrade_check import check_cluster, check_directory, trial_machine
from replog.validation import parsing


def check_upgrade(
    objects: Objects | Callable[[], Objects] | str,
    *,
    data_dir: str | os.PathLike[str] | None = None,
    endpoints: Sequence[str] | str | None = None,
    tls: Tls = None,
    timeout: float = 10.0,
) -> list[str]:
    """Check that `objects` can be deployed to a cluster, and return the warnings.

    `objects` is what you pass to a `Node`, a class or function that creates it, or its name as for
    `replog serve`. Pass either `data_dir`, whose node may be running, or the `endpoints` of a
    cluster, with `tls` and `timeout` as for `ReplogClient`. Nothing is changed, not even `objects`.

    Raises `replog.errors.IncompatibleSchema`, whose `problems` say what to declare.
    """
    if (data_dir is None) == (endpoints is None):
        raise TypeError("check_upgrade needs either data_dir or endpoints")
    if callable(objects) and not isinstance(objects, Replicated):
        objects = objects()
    machine = trial_machine(load_application(objects) if isinstance(objects, str) else objects)
    if endpoints is None:
        findings = check_directory(machine, expand_home(os.fspath(data_dir or "")))
    else:
        addresses = list(parsing.endpoints("endpoints", endpoints) if isinstance(endpoints, str) else endpoints)
        with ThreadPoolExecutor(1) as thread:  # the caller may have an event loop
            findings = thread.submit(asyncio.run, check_cluster(machine, addresses, tls=tls, timeout=timeout)).result()
    if problems := [each.message for each in findings if each.is_error]:
        raise IncompatibleSchema(problems)
    return [each.message for each in findings]
