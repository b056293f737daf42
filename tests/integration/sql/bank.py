"""A SQLAlchemy application that knows nothing of replog."""

import sqlalchemy as sa
from alembic.migration import MigrationContext
from alembic.operations import Operations
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column

ACCOUNTS = range(1, 6)


class Base(DeclarativeBase):
    pass


class Account(Base):
    __tablename__ = "accounts"
    id: Mapped[int] = mapped_column(primary_key=True)
    balance: Mapped[int | None]


class Transfer(Base):
    __tablename__ = "transfers"
    id: Mapped[int] = mapped_column(primary_key=True)
    payer: Mapped[int] = mapped_column(sa.ForeignKey("accounts.id", ondelete="CASCADE"))
    payee: Mapped[int] = mapped_column(sa.ForeignKey("accounts.id"))
    amount: Mapped[int]
    at = mapped_column(sa.DateTime, server_default=sa.func.now())


def create(engine):
    Base.metadata.create_all(engine)
    with Session(engine) as session, session.begin():
        session.add_all(Account(id=number, balance=1000) for number in ACCOUNTS)


def migrate(connection):
    with Operations(MigrationContext.configure(connection)).batch_alter_table("accounts") as batch:
        batch.alter_column("balance", nullable=False)
        batch.add_column(sa.Column("currency", sa.String, server_default="EUR"))


def transfer(engine, payer, payee, amount):
    """Return the new row of `transfers`."""
    while True:
        try:
            with Session(engine) as session, session.begin():
                session.get(Account, payer).balance -= amount
                session.get(Account, payee).balance += amount
                session.add(row := Transfer(payer=payer, payee=payee, amount=amount))
                session.flush()
                return row.id, payer, payee, amount, str(row.at)
        except sa.exc.OperationalError as error:
            if not getattr(error.orig, "sqlite_errorname", "").startswith("SQLITE_BUSY"):
                raise
