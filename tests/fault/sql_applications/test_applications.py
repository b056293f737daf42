"""Applications written for SQLite run with only their URL changed, and through a leader kill.

`.ci/run sql-applications` installs them, and names their interpreter in `APPLICATIONS_PYTHON`.
"""

import asyncio
import json
import os
import signal
import socket
from contextlib import asynccontextmanager, closing, suppress
from http.client import HTTPConnection
from pathlib import Path

import pytest

from replog.sqlite import dbapi

PYTHON = os.environ.get("APPLICATIONS_PYTHON")
pytestmark = [
    pytest.mark.fault,
    pytest.mark.long,
    pytest.mark.skipif(not PYTHON, reason="needs APPLICATIONS_PYTHON"),
]
STEPS = 40
SERVERS = {
    "flask": "gunicorn --preload --workers 3 --no-control-socket --bind fd://{} flask_notes:app",
    "fastapi": "uvicorn --no-access-log --fd {} fastapi_notes:app",
}


@pytest.fixture
async def cluster(make_cluster):
    cluster = make_cluster(process={"app": "sql"})
    cluster.start_all()
    await cluster.wait_serving()
    return cluster


@asynccontextmanager
async def application(cluster, directory, *arguments, **options):
    environment = {
        **os.environ,
        "DATABASE_URL": f"sqlite+replog://?endpoints={','.join(cluster.addresses)}&emulate=sqlite3",
        "PYTHONPATH": str(Path(__file__).parent),
        "MLFLOW_DISABLE_TELEMETRY": "true",
        "DO_NOT_TRACK": "true",
    }
    process = await asyncio.create_subprocess_exec(
        PYTHON, "-m", *arguments, cwd=directory, env=environment, start_new_session=True, **options
    )
    try:
        yield process
    finally:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        await process.communicate()


@pytest.mark.parametrize("program", ["optuna_study", "mlflow_runs"])
async def test_a_program_completes_all_of_its_work(program, cluster, tmp_path):
    async with application(cluster, tmp_path, program, str(STEPS), stdout=asyncio.subprocess.PIPE) as process:
        for _ in range(STEPS // 4):
            assert await process.stdout.readline() == b"step\n"
        cluster.kill(await cluster.wait_leader())
        rest = await process.stdout.read()
        assert (await process.wait(), rest.split()[-1]) == (0, b"%d" % STEPS)


@pytest.mark.parametrize("server", SERVERS)
async def test_a_web_application_answers_every_request(server, cluster, tmp_path):
    def post(address):
        with closing(HTTPConnection(*address, timeout=120)) as connection:
            connection.request("POST", "/notes")
            response = connection.getresponse()
            assert response.status == 200
            return json.load(response)["id"]

    async def client(address):
        for _ in range(STEPS):
            ids.append(await asyncio.to_thread(post, address))
            if len(ids) == STEPS:
                cluster.kill(await cluster.wait_leader())

    ids = []
    with socket.create_server(("127.0.0.1", 0)) as listener:
        arguments = SERVERS[server].format(listener.fileno()).split()
        async with application(cluster, tmp_path, *arguments, pass_fds=[listener.fileno()]):
            await asyncio.gather(*(client(listener.getsockname()) for _ in range(4)))
    with closing(dbapi.connect(cluster.addresses, tls="")) as db:
        assert [number for (number,) in db.execute("SELECT id FROM note ORDER BY id")] == sorted(ids)
