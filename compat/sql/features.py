"""Checks the features of TiDB that need more of the stores than transactions and queries.

    python3 features.py PORT [CHECK ...]

TiDB listens on 127.0.0.1, accepts root without a password, and runs on this machine, because it
reads a temporary file. The database `features` is dropped and created. The check `flashback` resets
the whole cluster by some seconds, and runs only if it is named. Needs the package `pymysql`.
"""

import random
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor

import pymysql

DUPLICATE, LOCK_TIMEOUT, DEADLOCK, PARENT_IN_USE, NO_PARENT = 1062, 1205, 1213, 1451, 1452
NOWAIT = 3572
POOL = ThreadPoolExecutor()


class Session:
    def __init__(self, database="features"):
        self.cursor = pymysql.connect(
            host="127.0.0.1", port=int(sys.argv[1]), user="root", database=database, autocommit=True
        ).cursor()

    def run(self, *statements):
        """Returns the rows of the last statement."""
        for statement in statements:
            self.cursor.execute(statement)
        return list(self.cursor.fetchall())

    def value(self, statement):
        return self.run(statement)[0][0]

    def error(self, statement):
        """Returns the code of the error, or None."""
        try:
            self.run(statement)
        except pymysql.MySQLError as error:
            return error.args[0]
        return None

    def fill(self, table, doublings):
        """Creates a table with distinct numbers in `id` and `a`."""
        self.run(f"CREATE TABLE {table} (id INT PRIMARY KEY, a INT, b INT)")
        self.run(f"INSERT INTO {table} VALUES (0, 0, 0)")
        for rows in (1 << step for step in range(doublings)):
            self.run(f"INSERT INTO {table} SELECT id + {rows}, a + {rows}, id % 97 FROM {table}")

    def now(self):
        """Returns a time between the statements before and after the call."""
        time.sleep(0.1)
        now = self.value("SELECT NOW(3)")
        time.sleep(0.1)
        return now


def expect(actual, expected):
    assert actual == expected, f"{actual} instead of {expected}"


def wait_for(condition):
    give_up = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < give_up, "timeout"
        time.sleep(0.1)


def add_index(sql):
    sql.fill("indexed", 11)
    sql.run("SPLIT TABLE indexed BY (500), (1000), (1500)")
    adding = POOL.submit(Session().run, "ALTER TABLE indexed ADD UNIQUE ua (a), ADD INDEX ib (b)")
    numbers, fresh = random.Random(1), 1 << 20
    while not adding.done():
        fresh += 2
        sql.run(
            f"UPDATE indexed SET a = {fresh}, b = b + 1 WHERE id = {numbers.randrange(2048)}",
            f"DELETE FROM indexed WHERE id = {numbers.randrange(2048)}",
            f"INSERT INTO indexed VALUES ({fresh}, {fresh + 1}, 0)",
        )
    adding.result()
    assert "ingest" in str(sql.run("ADMIN SHOW DDL JOBS 1"))
    sql.run("ADMIN CHECK TABLE indexed")
    expect(sql.error("ALTER TABLE indexed ADD UNIQUE ub (b)"), DUPLICATE)
    sql.run("ADMIN CHECK TABLE indexed")


def duplicate_in_another_partition(sql):
    """Partitions are imported separately, so only the stores see this duplicate."""
    sql.run("CREATE TABLE parts (id INT PRIMARY KEY, a INT) PARTITION BY HASH (id) PARTITIONS 2")
    sql.run("INSERT INTO parts VALUES (1, 7), (2, 7), (3, 8)")
    expect(sql.error("ALTER TABLE parts ADD UNIQUE ua (a) GLOBAL"), DUPLICATE)
    sql.run("DELETE FROM parts WHERE id = 2", "ALTER TABLE parts ADD UNIQUE ua (a) GLOBAL")
    sql.run("ADMIN CHECK TABLE parts")


def import_into(sql):
    sql.run("CREATE TABLE imported (id INT PRIMARY KEY, a INT, b TEXT, UNIQUE (a))")
    with tempfile.NamedTemporaryFile("w", suffix=".csv") as file:
        file.writelines(f"{row},{-row},{'x' * (row % 500)}\n" for row in range(10_000))
        file.flush()
        sql.run(f"IMPORT INTO imported FROM '{file.name}'")
    sql.run("CREATE TABLE copied LIKE imported", "IMPORT INTO copied FROM SELECT * FROM imported")
    sql.run("ADMIN CHECK TABLE imported", "ADMIN CHECK TABLE copied")
    expect(sql.run("SELECT COUNT(*), SUM(LENGTH(b)) FROM copied"), [(10_000, 2_495_000)])


def stale_reads(sql):
    sql.fill("stale", 4)
    then = sql.now()
    sql.run("UPDATE stale SET a = 100")
    for replica in ["leader", "follower", "closest-replicas"]:
        sql.run(f"SET tidb_replica_read = '{replica}'")
        old = f"stale AS OF TIMESTAMP '{then}'"
        expect(sql.value(f"SELECT SUM(a) FROM {old}"), 120)
        expect(sql.value(f"SELECT a FROM {old} WHERE id = 3"), 3)
        expect(sql.run(f"SELECT a FROM {old} WHERE id IN (3, 4) ORDER BY a"), [(3,), (4,)])
    sql.run(f"START TRANSACTION READ ONLY AS OF TIMESTAMP '{then}'")
    expect(sql.value("SELECT SUM(a) FROM stale"), 120)
    sql.run("COMMIT")
    # Only a safe timestamp that advances makes the update visible.
    bounded = f"SELECT SUM(a) FROM stale AS OF TIMESTAMP TIDB_BOUNDED_STALENESS('{then}', NOW(3))"
    wait_for(lambda: sql.value(bounded) == 1600)
    sql.run("SET tidb_read_staleness = -600")
    expect(sql.value("SELECT SUM(a) FROM stale"), 1600)


def follower_reads(sql):
    sql.fill("followed", 4)
    reader = Session()
    for value, replica in enumerate(["follower", "leader-and-follower", "prefer-leader"] * 20):
        sql.run(f"UPDATE followed SET a = {value}")
        reader.run(f"SET tidb_replica_read = '{replica}'")
        expect(reader.value("SELECT a FROM followed WHERE id = 3"), value)
        expect(reader.value("SELECT SUM(a) FROM followed"), 16 * value)


def foreign_keys(sql):
    sql.fill("parent", 3)
    sql.run(
        "CREATE TABLE child (p INT, FOREIGN KEY (p) REFERENCES parent (id) ON DELETE CASCADE)",
        "INSERT INTO child VALUES (1), (2)",
    )
    expect(sql.error("INSERT INTO child VALUES (99)"), NO_PARENT)
    expect(sql.error("UPDATE parent SET id = 50 WHERE id = 1"), PARENT_IN_USE)
    # TiDB has no shared locks with fair locking.
    sql.run("SET tidb_pessimistic_txn_fair_locking = OFF")
    for shared, key in [("OFF", 3), ("ON", 4)]:
        sql.run(f"SET tidb_foreign_key_check_in_shared_lock = {shared}")
        sql.run("BEGIN PESSIMISTIC", f"INSERT INTO child VALUES ({key})")
        other = Session()
        deleting = POOL.submit(other.run, "BEGIN", f"DELETE FROM parent WHERE id = {key}", "COMMIT")
        wait_for(lambda: sql.run("SELECT * FROM information_schema.data_lock_waits"))
        sql.run("COMMIT")
        deleting.result()
    expect(sql.run("SELECT p FROM child ORDER BY p"), [(1,), (2,)])


def fair_locking(sql):
    sql.fill("counter", 1)

    def count():
        session = Session()
        session.run("SET tidb_pessimistic_txn_fair_locking = ON")
        for _ in range(30):
            session.run("BEGIN PESSIMISTIC", "UPDATE counter SET a = a + 1 WHERE id = 0")
            session.run("UPDATE counter SET b = b + 1", "COMMIT")

    for counting in [POOL.submit(count) for _ in range(4)]:
        counting.result()
    expect(sql.run("SELECT a, b FROM counter ORDER BY id"), [(120, 120), (1, 120)])


def lock_views(sql):
    sql.fill("locked", 1)
    sql.run("SPLIT TABLE locked BY (1)")
    first, second = Session(), Session()
    first.run("BEGIN PESSIMISTIC", "UPDATE locked SET a = 1 WHERE id = 0")
    second.run("BEGIN PESSIMISTIC", "UPDATE locked SET a = 2 WHERE id = 1")
    holder, waiter = (it.value("SELECT @@tidb_current_ts") for it in (first, second))
    expect(second.error("SELECT * FROM locked WHERE id = 0 FOR UPDATE NOWAIT"), NOWAIT)
    expect(second.error("SELECT * FROM locked WHERE id = 0 FOR UPDATE WAIT 1"), LOCK_TIMEOUT)
    waiting = POOL.submit(second.error, "UPDATE locked SET a = 2 WHERE id = 0")
    waits = """SELECT trx_id, current_holding_trx_id, sql_digest IS NOT NULL,
        key_info LIKE '%locked%' FROM information_schema.data_lock_waits"""
    wait_for(lambda: sql.run(waits) == [(int(waiter), int(holder), 1, 1)])
    state = f"SELECT state FROM information_schema.tidb_trx WHERE id = {waiter}"
    expect(sql.value(state), "LockWaiting")
    errors = {first.error("UPDATE locked SET a = 1 WHERE id = 1"), waiting.result()}
    expect(errors, {None, DEADLOCK})
    cycle = f"""SELECT COUNT(*) FROM information_schema.deadlocks
        WHERE try_lock_trx_id IN ({holder}, {waiter}) AND key_info LIKE '%locked%'"""
    expect(sql.value(cycle), 2)
    first.run("ROLLBACK")
    second.run("ROLLBACK")


def flashback(sql):
    sql.fill("restored", 10)
    sql.fill("dropped", 2)
    sql.run("SPLIT TABLE restored BY (250), (500), (750)")
    summary = "SELECT COUNT(*), SUM(a), SUM(b) FROM restored"
    before, then = sql.run(summary), sql.now()
    sql.run("UPDATE restored SET a = -a WHERE id % 2", "DELETE FROM restored WHERE id % 3 = 0")
    sql.run("INSERT INTO restored VALUES (-1, 1, 1)", "DROP TABLE dropped")
    sql.run("CREATE TABLE created (a INT)")
    unfinished = Session()
    unfinished.run("BEGIN PESSIMISTIC", "SELECT * FROM restored WHERE id = 1 FOR UPDATE")
    sql.run(f"FLASHBACK CLUSTER TO TIMESTAMP '{then}'")
    expect(sql.run(summary), before)
    expect(sql.value("SELECT COUNT(*) FROM dropped"), 4)
    expect(sql.run("SHOW TABLES LIKE 'created'"), [])
    sql.run("UPDATE restored SET a = 0 WHERE id = 1", "ADMIN CHECK TABLE restored")


def main():
    checks = [add_index, duplicate_in_another_partition, import_into, stale_reads, follower_reads]
    checks += [foreign_keys, fair_locking, lock_views]
    if sys.argv[2:]:
        known = {check.__name__: check for check in [*checks, flashback]}
        checks = [known[name] for name in sys.argv[2:]]
    Session(None).run("DROP DATABASE IF EXISTS features", "CREATE DATABASE features")
    failures = 0
    for check in checks:
        try:
            check(Session())
            print(f"ok      {check.__name__}", flush=True)
        except (AssertionError, pymysql.MySQLError) as error:
            failures += 1
            print(f"FAILED  {check.__name__}: {error!r}", flush=True)
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
