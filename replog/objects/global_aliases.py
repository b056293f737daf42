"""Refuses a command that changes a part of the state through a global variable.

With `jobs = mails.jobs`, each repeated run of `jobs.append(job)` reaches the live list, and after a
restore none does. A variable that is only read may be a constant, so that is allowed.
"""

from __future__ import annotations

from collections.abc import Collection

from replog.errors import WrongClass
from replog.objects.code_search import changed_globals
from replog.objects.copying import IMMUTABLE
from replog.objects.hosted import Hosted


def check_global_aliases(objects: Collection[Hosted]) -> None:
    """Raises `WrongClass`. The objects must still have the values from their constructors."""
    paths = {
        id(value): f"{each.name}.{name}"
        for each in objects
        for name, value in vars(each.instance).items()
        if type(value) not in IMMUTABLE
    }
    for each in objects:
        cls = type(each.instance)
        for function, name in changed_globals([*each.methods, cls.advance], cls, paths):
            raise WrongClass(
                f"{function.__qualname__} changes {paths[id(function.__globals__[name])]} through the global variable"
                f" {name}, so such a change could be repeated or lost. Refer to the object, and not to a part of it"
            )
