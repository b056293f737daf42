"""Marks the queries whose results do not depend on the declared types of their columns."""

from __future__ import annotations

import sqlite3
from typing import Any

from django.db.models.expressions import Col, ExpressionWrapper, RawSQL
from django.db.models.sql import compiler

from replog.django.cursor import ConvertedByORM

SQLInsertCompiler = compiler.SQLInsertCompiler
SQLUpdateCompiler = compiler.SQLUpdateCompiler
SQLDeleteCompiler = compiler.SQLDeleteCompiler


class SQLCompiler(compiler.SQLCompiler):
    def as_sql(self, *arguments: Any, **options: Any) -> tuple[str, Any]:
        sql, parameters = super().as_sql(*arguments, **options)
        if self.query.subquery or any(self._needs_declared_type(selected) for selected, *_ in self.select):
            return sql, parameters
        return ConvertedByORM(sql), parameters

    def _needs_declared_type(self, selected: Any) -> bool:
        """Whether `sqlite3` may convert a value that the ORM would not, as for a custom field."""
        source = selected
        while isinstance(source, ExpressionWrapper):
            source = source.expression
        if not isinstance(source, Col):
            return isinstance(source, RawSQL)
        declared = source.target.db_type(self.connection) or ""
        is_converted = declared.partition("(")[0].partition(" ")[0].upper() in sqlite3.converters
        return is_converted and declared != self.connection.data_types.get(selected.output_field.get_internal_type())


class SQLAggregateCompiler(compiler.SQLAggregateCompiler):
    def as_sql(self) -> tuple[str, Any]:
        sql, parameters = super().as_sql()
        return ConvertedByORM(sql), parameters
