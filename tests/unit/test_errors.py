"""Errors cross process boundaries, as in a process pool or a task queue."""

import inspect
import pickle

import pytest

from replog import errors
from replog.validation.arguments import WrongArgument


def example(cls):
    if not inspect.isfunction(cls.__init__):
        return cls("a message")
    parameters = inspect.signature(cls).parameters.values()
    return cls(**{each.name: 7 if each.annotation.startswith("int") else each.name for each in parameters})


@pytest.mark.parametrize("cls", [*dict.fromkeys(getattr(errors, name) for name in errors.__all__), WrongArgument])
def test_a_pickled_error_keeps_its_class_message_and_attributes(cls):
    error = example(cls)
    again = pickle.loads(pickle.dumps(error))

    assert (type(again), str(again), vars(again)) == (cls, str(error), vars(error))
