"""The features that SQLAlchemy's compliance suite tests.

docs/internals/sql.md lists the exclusions.
"""

from sqlalchemy.testing import exclusions
from sqlalchemy.testing.requirements import SuiteRequirements

ADDED = """
    autocommit check_constraint_reflection computed_columns computed_columns_reflect_persisted computed_columns_stored
    computed_columns_virtual create_table_as ctes ctes_with_update_delete ctes_with_values date_historic
    datetime_historic datetime_literals dbapi_lastrowid expression_server_defaults
    fk_constraint_option_reflection_ondelete_noaction fk_constraint_option_reflection_ondelete_restrict
    fk_constraint_option_reflection_onupdate_restrict foreign_key_constraint_name_reflection
    foreign_key_constraint_option_reflection_ondelete foreign_key_constraint_option_reflection_onupdate
    index_ddl_if_exists indexes_check_column_order indexes_with_expressions infinity_floats
    inline_check_constraint_reflection intersect isolation_level json_type legacy_unconditional_json_extract
    nvarchar_types percent_schema_names reflect_table_options reflects_pk_names savepoints server_defaults
    skip_autocommit_rollback supports_bitwise_and supports_bitwise_not supports_bitwise_or supports_bitwise_shift
    table_ddl_if_exists timestamp_microseconds tuple_in update_from views window_functions window_range
    window_range_numeric regexp_match
"""
"""The suite skips these by default."""
EXCLUDED = """
    schemas temporary_tables temp_table_reflection implicitly_named_constraints
    parens_in_union_contained_select_w_limit_offset parens_in_union_contained_select_wo_limit_offset
"""


class Requirements(SuiteRequirements):
    pass


for name in ADDED.split():
    setattr(Requirements, name, property(lambda _: exclusions.open()))
for name in EXCLUDED.split():
    setattr(Requirements, name, property(lambda _: exclusions.closed()))
