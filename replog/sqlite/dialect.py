"""The SQLAlchemy dialects for `sqlite+replog://` URLs. An entry point registers `ReplogDialect`.

The asynchronous driver is imported on demand, because it needs `greenlet`, which is optional.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

import sqlalchemy
from sqlalchemy import event, exc, orm, pool
from sqlalchemy.dialects.sqlite.base import SQLiteCompiler, SQLiteDialect, SQLiteExecutionContext
from sqlalchemy.dialects.sqlite.pysqlite import SQLiteDialect_pysqlite
from sqlalchemy.engine import URL, Connection
from sqlalchemy.engine.interfaces import ExecuteStyle

from replog.sqlite import dbapi
from replog.sqlite.dbapi.batches import parameter_bytes, rows_per_batch
from replog.sqlite.foreign_keys import BOOLEANS
from replog.sqlite.protocol import OWN_TABLES

if sqlalchemy.__version__.startswith("1."):
    raise ImportError(
        f"sqlite+replog:// URLs need SQLAlchemy 2.0.30 or newer, but {sqlalchemy.__version__} is installed;"
        " upgrade it, or use replog.sqlite.dbapi"
    )

_LEVELS: Final = {
    "DEFERRED": "DEFERRED",
    "SERIALIZABLE": "SERIALIZABLE",
    "IMMEDIATE": "IMMEDIATE",
    "READ COMMITTED": "READ COMMITTED",
    "READ UNCOMMITTED": "READ UNCOMMITTED",
    "AUTOCOMMIT": None,
}
_OPTIONS: Final = {"emulate", "isolation_level", "foreign_keys", "tls", "timeout", "statement_timeout", "cluster_id"}
_WITHOUT_EFFECT: Final = ("check_same_thread", "cached_statements", "uri")
"""Applications pass these arguments of `sqlite3.connect`, which change no result."""
_USAGE: Final = (
    "write sqlite+replog://host:port?endpoints=host:port,host:port&emulate=sqlite3"
    "&isolation_level=READ+COMMITTED&foreign_keys=off&tls=DIRECTORY&timeout=30&statement_timeout=60&cluster_id=ID"
)


class _EmulatingCompiler(SQLiteCompiler):
    """SQLAlchemy's own dialect replaces `floor` by Python's, which returns an integer."""

    def visit_floor_func(self, function: Any, **options: Any) -> str:
        return f"CAST(floor{self.function_argspec(function, **options)} AS INTEGER)"

    def visit_floordiv_binary(self, *arguments: Any, **options: Any) -> str:
        base: Any = super()  # its method has no annotations
        return f"CAST({base.visit_floordiv_binary(*arguments, **options)} AS INTEGER)"


def _note_autobegin(connection: Connection) -> None:
    """SQLAlchemy has begun the transaction by itself, so the program has asked for no snapshot."""
    driver: Any = connection.connection.dbapi_connection
    driver._settings.has_begun = False


@event.listens_for(orm.Session, "after_begin")
def _after_begin(session: orm.Session, transaction: orm.SessionTransaction, connection: Connection) -> None:
    is_automatic = transaction.origin is orm.SessionTransactionOrigin.AUTOBEGIN and session.bind is not connection
    if is_automatic and isinstance(connection.dialect, ReplogDialect):
        _note_autobegin(connection)


class _ExecutionContext(SQLiteExecutionContext):
    _autobegins = False

    def create_cursor(self) -> Any:
        """SQLAlchemy calls this before it begins a transaction for the statement."""
        self._autobegins = not self.root_connection.in_transaction()
        return super().create_cursor()

    def pre_exec(self) -> None:
        if self._autobegins:
            _note_autobegin(self.root_connection)
        self._limit_pages()

    def _limit_pages(self) -> None:
        """Limit the pages of a bulk insert by their bytes, since SQLAlchemy counts only rows."""
        if self.execute_style is ExecuteStyle.INSERTMANYVALUES:
            option = "insertmanyvalues_page_size"
            count_max = self.execution_options.get(option, self.dialect.insertmanyvalues_page_size)
            sizes = [
                sum(map(parameter_bytes, row.values() if isinstance(row, dict) else row)) for row in self.parameters
            ]
            self.execution_options = self.execution_options.union({option: rows_per_batch(sizes, count_max)})


class ReplogDialect(SQLiteDialect):
    """Its name stays `sqlite`, so Alembic and all `sqlite_` options apply."""

    driver = "replog"
    default_paramstyle = "qmark"
    supports_statement_cache = True
    execution_ctx_cls = _ExecutionContext
    returns_native_bytes = True
    colspecs = SQLiteDialect_pysqlite.colspecs  # they honour `native_datetime`
    _url_autocommits = False

    @classmethod
    def import_dbapi(cls) -> Any:
        return dbapi

    @classmethod
    def get_async_dialect_cls(cls, _url: URL) -> Any:
        return AsyncReplogDialect

    def create_connect_args(self, url: URL) -> tuple[list[Any], dict[str, Any]]:
        options: dict[str, Any] = {name: ",".join(values) for name, values in url.normalized_query.items()}
        addresses = [options.pop("endpoints")] if "endpoints" in options else []
        if url.host:
            host = f"[{url.host}]" if ":" in url.host else url.host
            addresses.insert(0, f"{host}:{url.port}" if url.port else host)
        if unknown := sorted(options.keys() - _OPTIONS):
            raise exc.ArgumentError(f"unknown option {unknown[0]!r} in the URL; {_USAGE}")
        if url.username or url.password or url.database or not addresses:
            raise exc.ArgumentError(f"the URL needs an address, and has no user or database name; {_USAGE}")
        for name in options.keys() & {"timeout", "statement_timeout"}:
            try:
                options[name] = float(options[name])
            except ValueError:
                raise exc.ArgumentError(f"{name} is {options[name]!r}; it must be in seconds") from None
        if options.get("foreign_keys", "on").lower() not in BOOLEANS:
            raise exc.ArgumentError(f"foreign_keys is {options['foreign_keys']!r}; it must be on or off")
        if "emulate" in options:
            if options["emulate"].lower() not in ("sqlite3", "sqlite"):
                raise exc.ArgumentError(f"emulate is {options['emulate']!r}; it must be sqlite3")
            options["emulate"], self.statement_compiler = "sqlite3", _EmulatingCompiler
        if "isolation_level" in options:
            level = options["isolation_level"].upper().replace("_", " ")
            if level not in _LEVELS:
                raise exc.ArgumentError(f"isolation_level is {level!r}; it must be one of {', '.join(_LEVELS)}")
            if "emulate" in options and level in ("SERIALIZABLE", "IMMEDIATE"):
                raise exc.ArgumentError(
                    f"isolation_level={level} contradicts emulate=sqlite3, where a transaction begins at its first"
                    " write; remove one of them"
                )
            options["isolation_level"], self._url_autocommits = _LEVELS[level], level == "AUTOCOMMIT"
        return [",".join(addresses)], options

    def connect(self, *arguments: Any, **options: Any) -> Any:
        options = {name: value for name, value in options.items() if name not in _WITHOUT_EFFECT}
        foreign_keys = options.pop("foreign_keys", None)
        if not options.get("detect_types"):
            self.native_datetime = False  # without converters, the driver returns dates as text
        connection = self._connect(*arguments, **options)
        if foreign_keys is not None:
            connection._settings.pragma("foreign_keys", str(foreign_keys).lower())
        return connection

    def _connect(self, *arguments: Any, **options: Any) -> dbapi.Connection:
        return dbapi.connect(*arguments, **options)

    def on_connect(self) -> Callable[[Any], None]:
        """Applications run `VACUUM` and `ANALYZE` because the dialect's name is `sqlite`."""

        def tolerate_maintenance(connection: Any) -> None:
            connection._settings.tolerates_maintenance = True

        return tolerate_maintenance

    def _get_server_version_info(self, connection: Connection) -> tuple[int, ...]:
        return tuple(map(int, connection.exec_driver_sql("SELECT sqlite_version()").scalar_one().split(".")))

    def get_isolation_level_values(self, _connection: Any) -> Any:
        return [*_LEVELS]

    def get_isolation_level(self, connection: Any) -> Any:
        level = connection.isolation_level
        return level if level in _LEVELS else "DEFERRED"

    def get_default_isolation_level(self, connection: Any) -> Any:
        """The pool restores this level after a connection has used another."""
        is_autocommit = self._url_autocommits and connection.isolation_level is None
        return "AUTOCOMMIT" if is_autocommit else self.get_isolation_level(connection)

    def do_ping(self, connection: Any) -> bool:
        """Unlike the usual `SELECT 1`, this begins no transaction."""
        connection._open().greet()
        return True

    def set_isolation_level(self, connection: Any, level: str) -> None:
        connection.isolation_level = _LEVELS[level]

    def detect_autocommit_setting(self, connection: Any) -> bool:
        return connection._level is None

    def do_begin(self, connection: Any) -> None:
        connection._settings.has_begun = True

    def do_commit(self, connection: Any) -> None:
        try:
            connection.commit()
        except BaseException:
            connection.rollback()  # SQLAlchemy may return the connection to its pool without one
            raise

    def is_disconnect(self, error: Exception, *_: Any) -> bool:
        return isinstance(error, dbapi.ProgrammingError) and "closed database" in str(error)

    def get_schema_names(self, *_: Any, **_options: Any) -> list[str]:
        return ["main"]

    def get_table_names(self, *arguments: Any, **options: Any) -> list[str]:
        """Without replog's tables, which Alembic would offer to drop."""
        base: Any = super()  # its method has no annotations
        return [name for name in base.get_table_names(*arguments, **options) if name not in OWN_TABLES]


class _AsyncExecutionContext(_ExecutionContext):
    def create_server_side_cursor(self) -> Any:
        from replog.sqlite.async_driver import StreamingCursor

        connection: Any = self._dbapi_connection.dbapi_connection
        return StreamingCursor(connection)


class AsyncReplogDialect(ReplogDialect):
    """The dialect that `create_async_engine` uses."""

    is_async = True
    supports_statement_cache = True
    supports_server_side_cursors = True
    execution_ctx_cls = _AsyncExecutionContext

    @classmethod
    def get_pool_class(cls, _url: Any) -> type[pool.Pool]:
        return pool.AsyncAdaptedQueuePool

    def get_driver_connection(self, connection: Any) -> Any:
        from replog.sqlite.async_driver import AsyncProxy

        return AsyncProxy(connection)

    def _connect(self, *arguments: Any, **options: Any) -> dbapi.Connection:
        from replog.sqlite.async_driver import connect

        return connect(*arguments, **options)
