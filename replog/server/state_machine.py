"""The state machine that a configuration names: the key-value store, or a class of the user."""

from __future__ import annotations

import importlib
import os
import sys
from typing import Final

from replog.compat import settings as old_settings
from replog.errors import ConfigError, WrongClass
from replog.statemachine import StateMachine

KEY_VALUE: Final = "kv"
_ALLOWED: Final = "module:Class of your state machine, or kv"


def check_machine(field: str, name: str) -> None:
    """Raise `ConfigError` unless `name` may name a state machine; nothing is imported."""
    module, colon, class_name = name.partition(":")
    is_path = bool(colon) and all(part.isidentifier() for part in (*module.split("."), *class_name.split(".")))
    if name != KEY_VALUE and name not in old_settings.APPS and not is_path:
        raise ConfigError(field, name, _ALLOWED)


def make_machine(name: str) -> StateMachine:
    """A new state machine. Modules are found in the current directory too.

    Whatever is wrong with it, it raises `ConfigError`.
    """
    # Commands check configurations, too, and need no state machine.
    from replog.kv.store import KeyValueStore
    from replog.objects.machine import ObjectMachine
    from replog.objects.replicated import Replicated

    check_machine("state machine", name)
    if name == KEY_VALUE:
        return KeyValueStore()
    module_name, _, class_name = old_settings.current_app(name).partition(":")
    if os.getcwd() not in sys.path and "" not in sys.path:
        sys.path.insert(0, os.getcwd())
    try:
        found: object = importlib.import_module(module_name)
    except ModuleNotFoundError as error:
        if error.name is None or not f"{module_name}.".startswith(f"{error.name}."):
            raise ConfigError("state machine", name, f"a module whose dependencies are installed ({error})") from error
        raise ConfigError(
            "state machine", name, f"a module that is installed, or is in {os.getcwd()} ({error})"
        ) from None
    except Exception as error:
        raise ConfigError(
            "state machine", name, f"a module that can be imported ({type(error).__name__}: {error})"
        ) from error
    for part in class_name.split("."):
        if not hasattr(found, part):
            raise ConfigError("state machine", name, f"a class of {module_name}, which has no {class_name}")
        found = getattr(found, part)
    if not isinstance(found, type) or not issubclass(found, StateMachine | Replicated):
        raise ConfigError(
            "state machine", name, f"a subclass of replog.StateMachine or replog.Replicated, which {class_name} is not"
        )
    try:
        made = found()
        return made if isinstance(made, StateMachine) else ObjectMachine(made)
    except WrongClass as error:
        raise ConfigError("state machine", name, f"a class that can be replicated ({error})") from error
    except Exception as error:
        raise ConfigError(
            "state machine",
            name,
            f"a class that can be instantiated without arguments ({type(error).__name__}: {error})",
        ) from error
