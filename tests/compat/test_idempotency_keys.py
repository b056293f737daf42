"""A retry may reach another release, so the session of a key is part of format 14."""

from replog.net.http1 import HttpRequest
from replog.node.http_api.idempotency import numbers_for
from replog.objects.encoding.json_values import canonical, parse
from replog.security.callers import Principal
from replog.security.identity import ClientRole, Subject


def test_the_session_and_number_of_a_key_are_frozen():
    anna = Principal(Subject("client", "anna", ClientRole.WRITER, "01"))
    request = HttpRequest(method="POST", path="/", headers={"idempotency-key": "order-17"}, caller=anna)
    content = canonical(parse('{"b": [1.50, "\\u00e9"], "a": null}'))

    assert content == '{"a":null,"b":[1.50,"é"]}'.encode()
    assert numbers_for(request, content)[:2] == (15776083552333272275, 1934617926015582632)
