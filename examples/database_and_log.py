"""Write each order to both a database and a topic, or to neither, even if this program is killed.

logcluster dev up -n 3 --detach
python -m examples.database_and_log 127.0.0.1:7070 orders.db                         # SQLite
python -m examples.database_and_log 127.0.0.1:7070 postgresql://127.0.0.1/postgres   # pip install 'psycopg[binary]'

The program prepares the record first. It then stores the token in the database transaction that writes the order, so
the database decides whether the record is published. If the program crashes before it commits the token, the cluster
checks back with any running instance.
"""

from __future__ import annotations

import asyncio
import sqlite3
import sys
from contextlib import closing
from functools import partial
from typing import Any

import logcluster

TOPIC = "example-placed-orders"
TABLES = (
    "CREATE TABLE IF NOT EXISTS outcomes (token VARCHAR(255) PRIMARY KEY, outcome VARCHAR(6) NOT NULL)",
    "CREATE TABLE IF NOT EXISTS orders (id VARCHAR(255) PRIMARY KEY)",
)


class Database:
    """A database of orders and of each token's outcome. The first outcome that is inserted for a token is final."""

    def __init__(self, address: str) -> None:
        if address.startswith("postgresql://"):
            import psycopg

            self.connect: Any = partial(psycopg.connect, address)
            self._mark = "%s"
        else:
            self.connect = partial(sqlite3.connect, address, timeout=60)
            self._mark = "?"
        with closing(self.connect()) as connection, connection:
            for table in TABLES:
                connection.execute(table)

    def place(self, order: str, token: str) -> None:
        """Insert an order and the outcome "commit". Fails if a check-back has already aborted the token."""
        with closing(self.connect()) as connection, connection:
            connection.execute(f"INSERT INTO outcomes VALUES ({self._mark}, 'commit')", (token,))
            connection.execute(f"INSERT INTO orders VALUES ({self._mark})", (order,))

    def decide(self, token: str) -> bool:
        """Return whether to commit a token. A token without an outcome is aborted permanently.

        If another transaction is inserting the same token, the database makes this call wait for it.
        """
        with closing(self.connect()) as connection, connection:
            connection.execute(f"INSERT INTO outcomes VALUES ({self._mark}, 'abort') ON CONFLICT DO NOTHING", (token,))
            found = connection.execute(f"SELECT outcome FROM outcomes WHERE token = {self._mark}", (token,))
            return bool(found.fetchone()[0] == "commit")


async def place(order: str, database: Database, producer: logcluster.Producer, client: logcluster.Client) -> None:
    """Write an order to the database and to the log."""
    async with producer.transaction(prepare=True) as txn:
        await txn.send(TOPIC, order.encode())
        token = await txn.prepare(TOPIC)
    await asyncio.to_thread(database.place, order, token)
    await client.resume(token).commit()


async def main(bootstrap: str, address: str, shop: str = "shop-1", count: int = 10) -> None:
    """Place orders, and respond to check-backs for the orders of crashed instances."""
    database = Database(address)
    async with logcluster.connect(bootstrap) as client:
        await client.admin.create_topic(TOPIC, partitions=3, exist_ok=True)
        async with (
            client.check_back(TOPIC, database.decide),
            client.producer(transactional_id=f"{TOPIC}-{shop}") as producer,
        ):
            for number in range(count):
                await place(f"{shop}-{number}", database, producer, client)
                print(f"placed {shop}-{number}", flush=True)


if __name__ == "__main__":
    if len(sys.argv) < 3:
        raise SystemExit(__doc__)
    asyncio.run(main(sys.argv[1], sys.argv[2], shop=sys.argv[3] if len(sys.argv) > 3 else "shop-1"))
