"""Runs random queries through TiDB on Kiva and TiDB on its built-in store, and compares the rows.

    python3 differential.py KIVA_PORT REFERENCE_PORT [QUERIES] [SEED]

Both servers listen on 127.0.0.1 and accept root without a password. The database `differential`
is dropped and created on both. Needs the package `pymysql`.
"""

import collections
import sys

import pymysql

from queries.statements import Statements

ROWS = 300


def outcome(cursor, sql):
    """Returns the sorted rows as text, or the error."""
    try:
        cursor.execute(sql)
    except pymysql.MySQLError as error:
        return error
    return sorted(repr(row) for row in cursor.fetchall())


def verdict(ours, theirs):
    if isinstance(ours, Exception) and "does not support" in str(ours):
        return "unsupported"
    errors = [result for result in (ours, theirs) if isinstance(result, Exception)]
    if len(errors) == 2:
        return "refused by both"
    # A store evaluates both branches of a condition, and rows beyond a limit.
    if errors and "out of range" in str(errors[0]):
        return "overflow in one"
    if isinstance(theirs, Exception):
        return "refused by the reference"
    return "equal" if ours == theirs else "DIFFERENT"


def main(kiva, reference, count=2000, seed=1):
    cursors = [pymysql.connect(host="127.0.0.1", port=port, user="root", autocommit=True,
                               conv={}, use_unicode=False).cursor() for port in (kiva, reference)]
    queries, verdicts = Statements(seed), collections.Counter()
    database = ["drop database if exists differential", "create database differential"]
    for sql in [*database, "use differential", *queries.setup(ROWS)]:
        for cursor in cursors:
            # ANALYZE may meet the statistics that TiDB writes for a new column in the background.
            while "Deadlock" in str(result := outcome(cursor, sql)):
                print(f"retrying after a deadlock: {sql}")
            if isinstance(result, Exception):
                raise result
    for _ in range(count):
        settings = queries.settings()
        for cursor in cursors:
            # TiDB closes a connection after a panic of its own.
            cursor.connection.ping(reconnect=True)
            cursor.execute("use differential")
            cursor.execute(f"{settings}, sql_mode = ''")
        sql = queries.plan()
        ours, theirs = (outcome(cursor, sql) for cursor in cursors)
        verdicts[found := verdict(ours, theirs)] += 1
        if found in ("DIFFERENT", "unsupported"):
            print(f"{found}: {sql}")
            for name, one, other in (("Kiva", ours, theirs), ("reference", theirs, ours)):
                if isinstance(one, list) and isinstance(other, list):
                    one = [row for row in one if row not in other][:1]
                print(f"    {name}: {str(one)[:200]}")
    print(", ".join(f"{total} {name}" for name, total in verdicts.most_common()))
    return verdicts["DIFFERENT"] > 0


if __name__ == "__main__":
    sys.exit(main(*map(int, sys.argv[1:])) if len(sys.argv) > 2 else __doc__)
