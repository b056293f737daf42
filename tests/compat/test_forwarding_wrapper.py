"""A state machine that forwards unknown attributes reaches the hooks of the store that it wraps."""

from replog import StateMachine
from replog.kv import KeyValueStore
from replog.kv.commands import Range, encode_query
from replog.replica.application.queries import start_answers


class Wrapper(StateMachine):
    apply = snapshot = restore = None

    def __init__(self):
        self.store = KeyValueStore()

    def __getattr__(self, name):
        return getattr(self.store, name)


def test_a_wrapper_without_a_query_method_answers_queries():
    wrapper, request = Wrapper(), encode_query(Range(key=b"a"))

    assert start_answers(wrapper, [request]) == [wrapper.store.query(request)]
