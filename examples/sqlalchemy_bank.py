"""A SQLAlchemy application on the SQL service. Usage: python examples/sqlalchemy_bank.py [URL]

Without a URL such as sqlite+replog://127.0.0.1:7001, it embeds a node. It needs replog[sqlalchemy].
"""

import sys
import tempfile

from sqlalchemy import CheckConstraint, Engine, create_engine, select
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column
from tenacity import retry, retry_if_exception, stop_after_attempt

from replog import ClusterConfig, NodeConfig
from replog.blocking import Node
from replog.sqlite import SQLService
from replog.sqlite.dbapi import SerializationError


class Base(DeclarativeBase):
    pass


class Account(Base):
    __tablename__ = "accounts"
    name: Mapped[str] = mapped_column(primary_key=True)
    balance: Mapped[int] = mapped_column(CheckConstraint("balance >= 0"))


def is_conflict(error: BaseException) -> bool:
    return isinstance(error.__cause__, SerializationError)


@retry(retry=retry_if_exception(is_conflict), stop=stop_after_attempt(10), reraise=True)
def transfer(engine: Engine, payer: str, payee: str, amount: int) -> None:
    with Session(engine) as session, session.begin():
        session.get_one(Account, payer).balance -= amount
        session.get_one(Account, payee).balance += amount


def main(url: str) -> None:
    engine = create_engine(url)
    Base.metadata.create_all(engine)
    with Session(engine) as session:
        session.merge(Account(name="ann", balance=100))
        session.merge(Account(name="bob", balance=0))
        session.commit()
        transfer(engine, "ann", "bob", 30)
        for account in session.scalars(select(Account)):
            print(account.name, "has", account.balance)
    engine.dispose()


if __name__ == "__main__":
    if len(sys.argv) > 1:
        main(sys.argv[1])
    else:
        cluster = ClusterConfig(cluster_id="bank", initial_members={"me": "127.0.0.1:0"})  # one node, on any free port
        with tempfile.TemporaryDirectory() as directory:
            # `insecure` lets every local process in. In production, pass `certificates`.
            config = NodeConfig(node_id="me", data_dir=directory, bind_address="127.0.0.1:0", insecure=True)
            with Node(cluster, config, SQLService()) as node:
                main(f"sqlite+replog://{node.bound_address}")
