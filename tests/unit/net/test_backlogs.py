"""When memory is short, the client that holds the most loses its largest connections."""

import asyncio
from dataclasses import dataclass

from replog.config import KIB, MIB
from replog.net.backlogs import BacklogGuard
from replog.net.scheduling import QueryTurns, TaskBudget


@dataclass(eq=False)
class Connection:
    client: str
    size_bytes: int
    is_shed: bool = False

    def backlog_bytes(self):
        return self.size_bytes

    def shed(self):
        self.is_shed = True


def shed_of(connections, bytes_max, *, is_short=True):
    guard = BacklogGuard()
    guard.begin_guarding(bytes_max, is_short=lambda: is_short, connections=lambda: connections)
    guard.check(MIB)
    return [each for each in connections if each.is_shed]


def test_the_client_that_holds_the_most_is_shed_although_another_has_a_larger_connection():
    many = [Connection("many", size * MIB) for size in (1, 2, 3, 3, 3)]

    assert shed_of([Connection("one", 4 * MIB), *many], 6 * MIB) == many[3:]


def test_nothing_is_shed_while_memory_is_plentiful():
    assert shed_of([Connection("a", 100 * MIB) for _ in range(9)], MIB, is_short=False) == []


def test_one_response_of_any_size_and_small_backlogs_are_spared():
    assert shed_of([Connection("a", 100 * MIB), *(Connection("a", 16 * KIB) for _ in range(999))], MIB) == []


async def test_a_small_query_waits_neither_for_new_connections_nor_for_large_results():
    budgets = {"for_new": TaskBudget(is_two_ended=True), "for_small": TaskBudget(), "for_large": TaskBudget()}
    sizes = []

    async def query(turns, size):
        await turns.wait()
        turns.spend_bytes(size)
        sizes.append(size)

    await query(known := QueryTurns(**budgets), 1)
    flood = [query(turns, MIB) for turns in [QueryTurns(**budgets) for _ in range(200)] for _ in range(2)]
    await asyncio.gather(*flood, query(QueryTurns(**budgets), 3), query(known, 2))

    assert len(sizes) == 403
    assert sizes.index(2) < 5
    assert sizes.index(3) < 50
