"""The errors that a client raises for the replies of the SQL service."""

import subprocess
import sys

PROGRAM = """
import sqlite3
class IntegrityError(sqlite3.DatabaseError): ...
from replog.sqlite.protocol import error_of
print(type(error_of("IntegrityError 19 SQLITE_CONSTRAINT failed")) is sqlite3.IntegrityError)
"""


def test_a_class_of_the_application_does_not_replace_its_namesake_in_sqlite3():
    done = subprocess.run([sys.executable, "-c", PROGRAM], capture_output=True, text=True, timeout=60, check=False)

    assert done.stdout == "True\n", done.stderr
