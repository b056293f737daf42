"""All methods of etcd's API."""

from __future__ import annotations

from replog.kv.etcd.backend import Backend
from replog.kv.etcd.methods import Method
from replog.kv.etcd.services.auth import AuthService
from replog.kv.etcd.services.election import Election
from replog.kv.etcd.services.keys import Keys
from replog.kv.etcd.services.leases import LeaseService
from replog.kv.etcd.services.locks import Locks
from replog.kv.etcd.services.maintenance import Maintenance
from replog.kv.etcd.services.members import Members
from replog.kv.etcd.services.watches import WatchService


def methods_of(api: Backend) -> list[Method]:
    services = (Keys, WatchService, LeaseService, Members, Maintenance, Locks, Election, AuthService)
    return [method for service in services for method in service(api).methods()]
