"""A stored result may reach a client of a later release, so its details are part of the format."""

import pydantic

from replog.errors import CommandFailed
from replog.objects.exceptions import exception_of

VALIDATION_ERROR_14 = (
    "1 validation error\x1flQKSvHB5ZGFudGljX2NvcmUuX3B5ZGFudGljX2NvcmWvVmFsaWRhdGlvbkVycm9ykpMAqWxpc3RbaW50XcCTAJSr"
    "aW50X3BhcnNpbmeRANlFSW5wdXQgc2hvdWxkIGJlIGEgdmFsaWQgaW50ZWdlciwgdW5hYmxlIHRvIHBhcnNlIHN0cmluZyBhcyBhbiBpbnRlZ2Vy"
    "oXjAgJA="
)


def test_a_validation_error_of_format_14_keeps_its_details():
    error = exception_of(CommandFailed("ValidationError", VALIDATION_ERROR_14), {}, is_exact=True)

    assert isinstance(error, pydantic.ValidationError)
    assert [(each["type"], each["loc"], each["input"]) for each in error.errors()] == [("int_parsing", (0,), "x")]
