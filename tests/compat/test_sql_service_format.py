"""Logged commands of the SQL service keep their results and effects.

Never change a fixture. Each line has a cluster time, a command and its result, in Latin-1.
"""

import json
from contextlib import closing

import pytest

from replog.cluster_version import NEWEST_VERSION, VERSION_2
from replog.sqlite import SQLService
from tests import ROOT

FIXTURES = ROOT / "tests/data/compat"


def result_of(service, index, time, command):
    (result,) = service.apply_batch(index, 1, time, [command.encode("latin-1")])
    return result.decode("latin-1") if isinstance(result, bytes) else [result.kind, result.message]


@pytest.mark.parametrize(
    ("fixture", "version"),
    [
        *(("sql-service-1.jsonl", version) for version in range(VERSION_2, NEWEST_VERSION + 1)),
        ("sql-service-rules-8.jsonl", NEWEST_VERSION),
        ("sql-service-rules-14.jsonl", NEWEST_VERSION),
    ],
)
def test_format_1(fixture, version, tmp_path):
    lines = (FIXTURES / fixture).read_text().splitlines()
    with closing(SQLService()) as service:
        service.open(str(tmp_path))
        service.set_cluster_version(version)
        for index, (time, command, result) in enumerate(map(json.loads, lines), 1):
            assert result_of(service, index, time, command) == result, command
