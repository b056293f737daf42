"""The project's own tests, for `manage.py test`."""

import sqlite3
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from datetime import UTC, date, datetime
from unittest.mock import patch

import pytest
from django.db import connection, transaction
from django.db.models import Max
from django.test import TestCase, TransactionTestCase
from django.test.utils import CaptureQueriesContext
from django_project.models import Order

from replog.sqlite.dbapi.channel import SQLChannel

AT = datetime(2020, 1, 1, 20, tzinfo=UTC)
STORED = AT.replace(tzinfo=None)


class Values(TestCase):
    def setUp(self):
        Order.objects.create(at=AT, stamp=STORED)

    def test_declared_types_convert_what_the_orm_does_not(self):
        assert Order.objects.get().stamp == STORED
        assert Order.objects.extra(select={"raw": "at"}).values_list("raw").get() == (STORED,)
        with connection.cursor() as cursor:
            cursor.execute("CREATE VIEW seen AS SELECT * FROM django_project_order")
            for table in ("django_project_order", "seen"):
                cursor.execute(f"SELECT at, is_paid, md5(NULL) FROM {table} WHERE code = %(code)s", {"code": "a"})
                assert repr(cursor.fetchone()) == repr((STORED, True, None))

    def test_a_logged_query_has_only_the_name_of_its_zone(self):
        with CaptureQueriesContext(connection) as queries:
            assert Order.objects.filter(at__hour=5).values_list("day").get() == (date(2020, 1, 2),)
        assert "'Asia/Tokyo', 'UTC'" in queries[0]["sql"]


class Connections(TransactionTestCase):
    def test_a_query_on_a_new_connection_is_one_request(self):
        Order.objects.create(at=AT)
        connection.close()
        with (
            patch.object(SQLChannel, "_query", autospec=True, side_effect=SQLChannel._query) as sent,
            CaptureQueriesContext(connection),
        ):
            assert Order.objects.defer("stamp").get(code="a").at == AT
            assert Order.objects.all()[:5].aggregate(last=Max("at")) == {"last": AT}
        assert len({call.args[1].serial for call in sent.call_args_list}) == 2  # a slow one is repeated

    def test_nothing_of_a_closed_connection_carries_over(self):
        transaction.set_autocommit(False)
        Order.objects.create(at=AT)
        (closed := connection.connection).execute("PRAGMA query_only = ON")
        connection.close()
        Order.objects.create(at=AT)
        assert Order.objects.count() == 1
        with pytest.raises(sqlite3.ProgrammingError, match="closed"):
            closed.execute("SELECT 1")

    def test_a_loop_over_a_large_result_can_write(self):
        Order.objects.bulk_create(Order(at=AT, code="a" * 300_000) for _ in range(12))
        for order in Order.objects.iterator(chunk_size=1):
            order.delete()
        assert not Order.objects.exists()

    def test_bulk_writes_may_exceed_a_log_entry(self):
        orders = Order.objects.bulk_create(Order(at=AT, details={"text": "é" * 20_000}) for _ in range(80))
        for order in orders:
            order.details = "a" * 120_000
        assert Order.objects.bulk_update(orders, ["details"]) == 80
        assert Order.objects.last().details == "a" * 120_000

    def test_concurrent_atomic_blocks_need_no_retry(self):
        def append(_):
            with closing(connection), transaction.atomic():
                order = Order.objects.select_for_update().get()
                order.code += "a"
                order.save()

        Order.objects.create(at=AT)
        with ThreadPoolExecutor(4) as threads:
            [*threads.map(append, range(12))]
        assert Order.objects.get().code == "a" * 13
