"""Django's admin list of users on three local nodes, beside a local SQLite file.

Run `python -m cluster.bench.django_admin`. Django can be configured only once, so each database is
measured in a process of its own. The page shows 100 of 10,000 rows. Django's test client closes its
database connection after each request, as a server does by default.
"""

from __future__ import annotations

import asyncio
import multiprocessing
import statistics
import tempfile
import time
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path
from typing import Any, Final
from unittest.mock import patch

from cluster.bench.sql import serving_cluster
from replog.sqlite.dbapi.channel import SQLChannel

_USERS: Final = 10_000
_WARM_UP_PAGES: Final = 10
_SETTINGS: Final = {
    "SECRET_KEY": "only for this benchmark",
    "ALLOWED_HOSTS": ["testserver"],
    "ROOT_URLCONF": __name__,
    "STATIC_URL": "/static/",
    "INSTALLED_APPS": [f"django.contrib.{name}" for name in ("admin", "auth", "contenttypes", "sessions")],
    "MIDDLEWARE": [
        "django.contrib.sessions.middleware.SessionMiddleware",
        "django.contrib.auth.middleware.AuthenticationMiddleware",
    ],
    "TEMPLATES": [{"BACKEND": "django.template.backends.django.DjangoTemplates", "APP_DIRS": True}],
}
urlpatterns: Final[list[object]] = []


def _logged_in_browser(database: dict[str, Any]) -> Any:
    import django
    from django.conf import settings
    from django.contrib import admin, auth
    from django.core.management import call_command
    from django.test import Client
    from django.urls import path

    settings.configure(DATABASES={"default": database}, **_SETTINGS)
    django.setup()
    urlpatterns.append(path("admin/", admin.site.urls))
    call_command("migrate", verbosity=0)
    user, browser = auth.get_user_model(), Client()
    user.objects.bulk_create(user(username=f"user{number}") for number in range(_USERS))
    browser.force_login(user.objects.create_superuser("admin"))
    return browser


def _measure(name: str, database: dict[str, Any], pages: int) -> str:
    from django.db import connection

    browser, queries = _logged_in_browser(database), []

    def page_ms() -> float:
        began = time.perf_counter()
        assert browser.get("/admin/auth/user/").status_code == 200
        connection.close()  # a server does this after each request, but the test client does not
        return 1000 * (time.perf_counter() - began)

    def record(execute: Any, sql: str, *arguments: object) -> object:
        queries.append(sql)
        return execute(sql, *arguments)

    times = [page_ms() for _ in range(_WARM_UP_PAGES + pages)][_WARM_UP_PAGES:]
    counting = patch.object(SQLChannel, "_send", autospec=True, side_effect=SQLChannel._send)  # noqa: SLF001
    with counting as send, connection.execute_wrapper(record):
        page_ms()
    median, p95 = statistics.median(times), statistics.quantiles(times, n=20, method="inclusive")[-1]
    return f"| {name} | {median:.0f} | {p95:.0f} | {len(queries)} | {send.call_count / len(queries):.1f} |"


async def _row(name: str, database: dict[str, Any], pages: int) -> str:
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as process:
        return await asyncio.wrap_future(process.submit(_measure, name, database, pages))


async def table(directory: Path, pages: int) -> str:
    lines = ["| Database | p50, ms | p95, ms | Queries | Round trips per query |", "|---|--:|--:|--:|--:|"]
    async with serving_cluster(directory / "sql", "sql") as cluster:
        local = {"ENGINE": "django.db.backends.sqlite3", "NAME": directory / "db.sqlite3"}
        replicated = {"ENGINE": "replog.django", "HOST": ",".join(cluster.addresses), "OPTIONS": {"tls": ""}}
        lines += [await _row("Local SQLite", local, pages), await _row("SQL service", replicated, pages)]
    return "\n".join(lines)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as temporary:
        print(asyncio.run(table(Path(temporary), 200)))
