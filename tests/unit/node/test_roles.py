"""The table of who may do what."""

from __future__ import annotations

import asyncio
import re
from typing import Any

import pytest
from prometheus_client import CollectorRegistry

from replog.net.http1 import HttpRequest
from replog.node.handlers.admin import AdminService
from replog.node.handlers.reflection import REFLECTION
from replog.node.handlers.roles import NEEDS, Roles, in_session, is_here
from replog.node.pages import MonitoringPages
from replog.node.status_page.view import load_page
from replog.rpc.methods import ADMIN_SERVICE
from replog.security.callers import ANONYMOUS, TRUSTED, Principal
from replog.security.identity import ClientRole, Subject
from tests.integration.served_node import ServedNode

CALLERS = {
    "trusted": TRUSTED,
    "stranger": ANONYMOUS,
    **{role.value: Principal(Subject("client", "anna", role, "01")) for role in ClientRole},
    "member": Principal(Subject("node", "n1", None, "02")),
    "node": Principal(Subject("node", "n9", None, "03")),
}
ALLOWED = """
/livez                                      trusted stranger monitor reader writer admin member node
/readyz                                     trusted stranger monitor reader writer admin member node
/                                           trusted          monitor reader writer admin member
/metrics                                    trusted          monitor reader writer admin member
replog-peer                                 trusted                                      member node
replog-client                               trusted          monitor reader writer admin member
replog-clock                                trusted                  reader writer admin member
/replog.client.v1.Client/Session            trusted          monitor reader writer admin member
/replog.client.v1.Client/Session: hello     trusted          monitor reader writer admin member
/replog.client.v1.Client/Session: query     trusted                  reader writer admin member
/replog.client.v1.Client/Session: barrier   trusted                  reader writer admin member
/replog.client.v1.Client/Session: follow    trusted                         writer admin member
/replog.client.v1.Client/Session: propose   trusted                         writer admin member
/replog.client.v1.Client/Session: a new one trusted                                admin member
/grpc.health.v1.Health/Check                trusted          monitor reader writer admin member
/grpc.health.v1.Health/Watch                trusted          monitor reader writer admin member
/replog.admin.v1.Admin/Status               trusted          monitor reader writer admin member
/replog.admin.v1.Admin/Health               trusted          monitor reader writer admin member
/replog.admin.v1.Admin/ChangeMembership     trusted                                admin member
/replog.admin.v1.Admin/ReplaceMember        trusted                                admin member
/replog.admin.v1.Admin/TransferLeadership   trusted                                admin member
/replog.admin.v1.Admin/SnapshotTake         trusted                                admin member
/replog.admin.v1.Admin/Scrub                trusted                                admin member
/replog.admin.v1.Admin/Erase                trusted                                admin member
/replog.admin.v1.Admin/BackupBegin          trusted                                admin member
/replog.admin.v1.Admin/BackupRead           trusted                                admin member
/replog.admin.v1.Admin/BackupEnd            trusted                                admin member
/replog.admin.v1.Admin/Discover             trusted                                      member node
/replog.admin.v1.Admin/Pledge               trusted                                      member node
/replog.admin.v1.Admin/Join                 trusted                                      member node
connect to the service's port               trusted                  reader writer admin member
/a.new.Service/Method                       trusted                                admin member
"""


def test_only_what_cannot_change_is_judged_once_for_a_session() -> None:
    """A member may be removed, and a writer may lose its rights in the state."""
    follow_needs = {in_session("follow"): ClientRole.ADMIN}
    roles = Roles(is_member=lambda node: node == "n1", needs=follow_needs, missing_rights=lambda *_: "")
    requests = ("propose", "query", "follow", "hello")

    found = {
        name: [each for each in requests if each in roles.always_allowed(caller)] for name, caller in CALLERS.items()
    }

    assert {name: allowed for name, allowed in found.items() if allowed} == {
        "trusted": ["propose", "query", "follow"],
        "reader": ["query"],
        "writer": ["query"],
        "admin": ["propose", "query", "follow"],
    }


def test_each_caller_may_do_what_the_table_says() -> None:
    roles = Roles(is_member=lambda node: node == "n1")
    rows = {line[:44].strip(): line[44:].split() for line in ALLOWED.strip().splitlines()}

    rows |= dict.fromkeys(REFLECTION, rows["/grpc.health.v1.Health/Check"])

    found = {
        method: [name for name, caller in CALLERS.items() if not roles.refusal(caller, "10.0.0.1:1", method)]
        for method in rows
    }

    assert found == rows
    assert rows.keys() >= NEEDS.keys()
    operated: Any = ServedNode("n1")
    assert AdminService(operated, export=None).methods.keys() <= {method for method in NEEDS if ADMIN_SERVICE in method}


@pytest.mark.parametrize(
    ("peer", "headers", "here"),
    [
        ("127.0.0.1:5000", {"host": "localhost:7000"}, True),
        ("[::1]:5000", {"host": "[::1]:7000"}, True),
        ("127.0.0.1:5000", {"host": "127.0.0.1"}, True),
        ("10.0.0.1:5000", {"host": "localhost:7000"}, False),
        ("127.0.0.1:5000", {"host": "evil.example:7000"}, False),
        ("127.0.0.1:5000", {}, False),
        ("127.0.0.1:5000", {"host": "localhost", "x-forwarded-for": "10.0.0.1"}, False),
    ],
)
def test_who_is_on_this_machine(peer: str, headers: dict[str, str], here: bool) -> None:
    assert is_here(HttpRequest(method="GET", path="/", headers=headers, peer=peer)) is here


@pytest.mark.parametrize(("caller", "said"), [("stranger", b"no\n"), ("reader", b"no word from n2\n")])
def test_why_a_node_is_not_ready_is_not_for_strangers(caller: str, said: bytes) -> None:
    pages = MonitoringPages(CollectorRegistry(), alive=lambda: "", ready=lambda: "no word from n2")
    request = HttpRequest(method="GET", path="/readyz", peer="10.0.0.1:5000", caller=CALLERS[caller])

    answer = asyncio.run(pages.answer(request))

    assert (answer.status, answer.body) == (503, said)


@pytest.mark.parametrize(("caller", "has_metrics"), [("stranger", False), ("reader", True)])
def test_every_link_of_the_status_page_opens_for_its_viewer(caller: str, has_metrics: bool) -> None:
    more = {"/": load_page, "/status": load_page}
    pages = MonitoringPages(CollectorRegistry(), alive=str, ready=str, more=more)

    def get(path: str):
        local = {"peer": "127.0.0.1:5000", "headers": {"host": "127.0.0.1:7000"}}
        return asyncio.run(pages.answer(HttpRequest(method="GET", path=f"/{path}", caller=CALLERS[caller], **local)))

    links = re.findall(r'<a href="(\w+)"', get("").body.decode())

    assert {get(link).status for link in links} == {200}
    assert ("metrics" in links) == has_metrics
