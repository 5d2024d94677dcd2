"""Run the `deposit` functions of the SQL guide with the real libraries, which are imported only when needed."""

import asyncio
from contextlib import closing, nullcontext
from functools import cache
from typing import Any, Final

from tests.docs.databases import Database
from tests.docs.reader import BLOCK, ROOT, SQL_GUIDE


def example_after(heading: str) -> str:
    """Return the first code block after a heading of the guide."""
    _, section = (ROOT / SQL_GUIDE).read_text().split(f"# {heading}\n")
    block = BLOCK.search(section)
    assert block is not None
    return block["text"]


def load_deposit(source: str, model: object = None) -> Any:
    names = {"Account": model, "nullcontext": nullcontext}
    exec(source, names)
    return names["deposit"]


def run_sqlite3(source: str, database: Database, amount: int, token: int) -> None:
    with closing(database.connect()) as connection:
        load_deposit(source)(connection, amount, token)


def run_psycopg(source: str, database: Database, amount: int, token: int) -> None:
    with closing(database.connect()) as connection:
        connection.autocommit = True
        load_deposit(source)(connection, amount, token)
        assert not connection.closed


def run_async_psycopg(source: str, database: Database, amount: int, token: int) -> None:
    from psycopg import AsyncConnection

    async def run() -> None:
        async with await AsyncConnection.connect(database.dsn, autocommit=True) as connection:
            await load_deposit(source)(connection, amount, token)
            assert not connection.closed

    asyncio.run(run())


@cache
def sqlalchemy_model() -> type:
    from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column

    class Base(DeclarativeBase):
        pass

    class Account(Base):
        __tablename__ = "accounts"
        id: Mapped[int] = mapped_column(primary_key=True)
        balance: Mapped[int]

    return Account


def run_sqlalchemy(source: str, database: Database, amount: int, token: int) -> None:
    from sqlalchemy import NullPool, create_engine
    from sqlalchemy.orm import Session

    urls = {"sqlite3": "sqlite://", "psycopg": "postgresql+psycopg://"}
    engine = create_engine(urls[database.driver], creator=database.connect, poolclass=NullPool)
    with Session(engine) as session:
        load_deposit(source, sqlalchemy_model())(session, amount, token)


def run_async_sqlalchemy(source: str, database: Database, amount: int, token: int) -> None:
    from sqlalchemy import NullPool
    from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine

    async def run() -> None:
        engine = create_async_engine(f"postgresql+psycopg://postgres@/?host={database.address}", poolclass=NullPool)
        async with AsyncSession(engine) as session:
            await session.run_sync(load_deposit(source, sqlalchemy_model()), amount, token)

    asyncio.run(run())


@cache
def django_model() -> type:
    import django
    from django.conf import settings
    from django.db import models

    settings.configure(LOGGING_CONFIG=None)
    django.setup()

    class Account(models.Model):
        balance = models.IntegerField()

        class Meta:
            app_label = "bank"
            db_table = "accounts"

    return Account


def run_django(source: str, database: Database, amount: int, token: int) -> None:
    from django.db import ConnectionHandler, connections

    deposit = load_deposit(source, django_model())
    settings = {
        "sqlite3": {"ENGINE": "django.db.backends.sqlite3", "NAME": database.address},
        "psycopg": {
            "ENGINE": "django.db.backends.postgresql",
            "NAME": "postgres",
            "USER": "postgres",
            "HOST": database.address,
        },
    }
    handler = ConnectionHandler({"default": settings[database.driver]})
    with closing(handler["default"]) as connection:
        connections["default"] = connection
        connection.connect()
        if database.driver == "sqlite3":
            database.trace(connection.connection)
        deposit(amount, token)


LIBRARIES: Final = {
    "sqlite3": (run_sqlite3, example_after("sqlite3")),
    "psycopg": (run_psycopg, example_after("psycopg")),
    "async psycopg": (run_async_psycopg, example_after("psycopg with asyncio")),
    "SQLAlchemy": (run_sqlalchemy, example_after("SQLAlchemy")),
    "async SQLAlchemy": (run_async_sqlalchemy, example_after("SQLAlchemy")),
    "Django": (run_django, example_after("Django")),
}
"""The runner and the source code of each library's example."""
