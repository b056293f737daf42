"""Bank accounts in a replicated SQLite database. Usage: python examples/sqlite_bank.py"""

import asyncio
import json
import tempfile

from replog import ClusterConfig, Entry, Node, NodeConfig
from replog.sqlite import Database, SQLiteStateMachine


class Bank(SQLiteStateMachine):
    """A command is the JSON `[payer, payee, amount]`; a deposit has no payer. A query is a name."""

    schema = "CREATE TABLE accounts (name TEXT PRIMARY KEY, balance INTEGER NOT NULL CHECK (balance >= 0))"

    def execute(self, db: Database, entry: Entry) -> bytes:
        payer, payee, amount = json.loads(entry.payload)
        db.executemany("INSERT OR IGNORE INTO accounts VALUES (?, 0)", [[name] for name in (payer, payee) if name])
        db.execute("UPDATE accounts SET balance = balance + ? WHERE name = ?", [amount, payee])
        # An overdraft violates the CHECK, which rolls back the whole command.
        db.execute("UPDATE accounts SET balance = balance - ? WHERE name = ?", [amount, payer])
        return self.read(db, payee.encode())

    def read(self, db: Database, request: bytes) -> bytes:
        row = db.execute("SELECT balance FROM accounts WHERE name = ?", [request.decode()]).fetchone()
        return b"%d" % (row[0] if row else 0)


async def main(directory: str) -> None:
    cluster = ClusterConfig(cluster_id="bank", initial_members={"me": "127.0.0.1:0"})  # one node, on any free port
    config = NodeConfig(node_id="me", data_dir=directory, bind_address="127.0.0.1:0")
    async with Node(cluster, config, Bank()) as node:
        await node.propose(b'[null, "ann", 100]')
        await node.propose(b'["ann", "bob", 30]')
    async with Node(cluster, config, Bank()) as node:  # opens the database; nothing is replayed
        print("after a restart, ann has", (await node.query(b"ann")).decode())


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as temporary:
        asyncio.run(main(temporary))
