"""The profile `patroni` of the compose file: PostgreSQL on three servers, over three nodes."""

from __future__ import annotations

import json

import pytest

from tests.containers import images
from tests.containers.compose import Compose, wait_for

pytestmark = [pytest.mark.containers, pytest.mark.exhaustive, pytest.mark.timeout(900)]
SERVERS = ("postgres1", "postgres2", "postgres3")
PRIMARY = (
    f"host={','.join(SERVERS)} target_session_attrs=read-write connect_timeout=5 user=postgres dbname=postgres "
    "sslmode=verify-full sslrootcert=/certificates/ca.crt sslcert=/certificates/tls.crt sslkey=/certificates/tls.key"
)
"""For psql: whichever of the servers takes writes."""


@pytest.fixture(scope="module", autouse=True)
def servers(compose: Compose) -> None:
    """They are healthy."""
    compose("--profile", "patroni", "build", SERVERS[0], seconds=600)
    compose("--profile", "patroni", "up", "--detach", "--no-build", *SERVERS)
    compose.wait_healthy(*SERVERS)


def members(compose: Compose, server: str) -> dict[str, str]:
    """Role of each server that runs, as Patroni says at `server`."""
    rows = json.loads(compose.inside(server, "patronictl", "list", "--format", "json"))
    return {row["Member"]: row["Role"] for row in rows if row["State"] in ("running", "streaming")}


def leader_of_all(compose: Compose, server: str) -> str:
    """The primary, once it has both others, and one of them confirms what it writes."""
    roles = wait_for(
        lambda: members(compose, server), lambda found: sorted(found.values()) == ["Leader", "Replica", "Sync Standby"]
    )
    return next(name for name, role in roles.items() if role == "Leader")


def sql(compose: Compose, server: str, statement: str) -> str:
    """The primary's answer to a client in the container of `server`.

    As any client must, it finds the primary by itself, and tries again while there is none. So the
    statement may run twice.
    """
    return wait_for(lambda: compose.inside(server, "psql", PRIMARY, "-XAtqc", statement))


def test_a_killed_primary_is_replaced_and_a_switchover_works_and_nothing_is_lost(compose: Compose) -> None:
    first = leader_of_all(compose, "postgres1")
    sql(compose, first, "CREATE TABLE IF NOT EXISTS kept AS SELECT generate_series(1, 100) AS number")
    other = next(server for server in SERVERS if server != first)

    compose.kill(first)
    wait_for(lambda: members(compose, other), lambda found: "Leader" in found.values() and found.get(first) != "Leader")
    assert sql(compose, other, "SELECT count(*) FROM kept") == "100"
    sql(compose, other, "INSERT INTO kept SELECT 101 WHERE NOT EXISTS (SELECT FROM kept WHERE number = 101)")

    compose("start", first)
    wait_for(lambda: compose.inside(first, "psql", "-XAtqc", "SELECT count(*) FROM kept"), lambda rows: rows == "101")
    second = leader_of_all(compose, other)

    def hand_over() -> dict[str, str]:
        """`patronictl` says with exit code 0 that the others are not ready yet."""
        if members(compose, other).get(second) == "Leader":
            compose.inside(other, "patronictl", "switchover", "--leader", second, "--force")
        return members(compose, other)

    wait_for(hand_over, lambda found: "Leader" in found.values() and found.get(second) != "Leader")
    assert sql(compose, second, "SELECT count(*) FROM kept") == "101"


def test_a_neighbour_without_a_certificate_gets_nothing(compose: Compose) -> None:
    outside = ("docker", "run", "--rm", "--network", f"{compose.name}_default", "--entrypoint")
    psql = (*outside, "psql", "replog-patroni", "host=postgres1 user=postgres dbname=postgres", "-c", "SELECT 1")
    ask = (
        "import urllib.request, ssl; trust = ssl._create_unverified_context();"
        " urllib.request.urlopen('https://postgres1:8008/patroni', context=trust)"
    )

    assert not images.succeeds(*psql)
    assert not images.succeeds(*outside, "python3", "replog-patroni", "-c", ask)
