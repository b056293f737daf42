"""Seeded random programs on a hosted object, against a model that works on deep copies."""

import random
from contextlib import suppress
from io import BytesIO

import pytest

from replog.cluster_version import NEWEST_VERSION, VERSION_16
from replog.errors import WrongClass
from replog.objects.binding import method_of
from replog.objects.machine import ObjectMachine
from replog.statemachine import CommandError
from tests.support.sweeps import sweep
from tests.unit.objects.random_programs import HELD, KINDS, WRITERS, Everything, Program, Refused, without_aliases


class Node:
    def __init__(self, seed, size, version):
        self.state = Everything(seed, size)
        self.machine = ObjectMachine(self.state, announced=True)
        self.machine.set_cluster_version(version)

    def call(self, *arguments):
        method = method_of(self.state.run)
        self.machine._replog_begin_window()
        (result,) = self.machine.apply_batch(1, 1, 0, [method.encode_exact(*arguments)])
        if isinstance(result, CommandError):
            raise result.cause
        return method.decode_result(result)

    def read(self, query, *arguments):
        method = method_of(query)
        return method.decode_result(self.machine.query(method.encode_exact(*arguments)))

    def restored(self, writer, version):
        writer.write(sink := BytesIO())
        other = Node(0, 1, version)
        other.machine.restore(BytesIO(sink.getvalue()))
        return other


def through_vars(record, name, value):
    vars(record)[name] = value


def through_object(record, name, value):
    object.__setattr__(record, name, value)


def copy_of(model):
    made = Everything(0, 1)
    vars(made).update(without_aliases(vars(model)))
    return made


def run_against_model(seed, version=NEWEST_VERSION, calls=60):
    draw = random.Random(seed)
    size, names = draw.choice([3, 3, 8, 150]), draw.sample(sorted(KINDS), draw.choice([1, 1, 2, 4]))
    model = Everything(seed, size)
    for name in KINDS.keys() - names:  # they would only cost time
        vars(model)[name] = vars(Everything(seed, 1))[name]
    node = Node(0, 1, version)
    node.machine.hosted["Everything"].replace(node.machine.hosted["Everything"].state.encode(model))()
    pending = peer = None
    HELD.clear()
    WRITERS[:] = [[], [through_vars], [], [through_vars], [through_object]][seed % 5]
    for _ in range(calls):
        action, program = draw.random(), draw.randrange(2**32)
        if action < 0.5:
            after = copy_of(model)
            assert node.call(program, names, False) == after.run(program, names, False)
            model = copy_of(after)
            if peer is not None:  # its working copy has another history
                peer.call(program, names, False)
                assert peer.machine._replog_window_effects() == node.machine._replog_window_effects()
        elif action < 0.7:
            with pytest.raises(Refused):
                node.call(program, names, True)
        elif action < 0.85:
            with suppress(WrongClass):
                assert node.read(node.state.meddle, program, names) == copy_of(model).meddle(program, names)
        elif action < 0.9:
            for value, kind in HELD[:]:
                Program(copy_of(model), program, names).use(value, kind)
            HELD.clear()
        elif pending is None:
            pending = node.machine.snapshot(), model
        else:  # the snapshot is written after further commands
            restarted = node.restored(pending[0], version)
            assert restarted.state.show() == pending[1].show()
            peer, pending = node.restored(node.machine.snapshot(), version), None
            node, peer = (peer, node) if draw.random() < 0.5 else (node, peer)
        assert Everything.show(node.machine.hosted["Everything"].view()) == model.show()
        if draw.random() < 0.3:  # it touches everything, so that most calls must do without
            assert node.read(node.state.show) == model.show()


@pytest.mark.parametrize("first", sweep(range(0, 80, 5)))
def test_a_hosted_object_equals_its_model(first, caplog):
    for seed in range(first, first + 5):
        caplog.clear()
        run_against_model(seed)
        assert ("whole attributes" in caplog.text) == (through_object in WRITERS)


def test_the_programs_find_the_defects_of_the_old_rules():
    with pytest.raises(AssertionError):
        run_against_model(1, VERSION_16)
