"""Runs random queries through TiDB on Kiva and TiDB on its built-in store, and compares the rows.

    python3 differential.py KIVA_PORT REFERENCE_PORT [QUERIES] [SEED] [FAMILY...]

Both servers listen on 127.0.0.1 and accept root without a password. The database `differential`
is dropped and created on both. Needs the package `pymysql`.
"""

import collections
import sys

import pymysql

from queries.schema import TABLES
from queries.statements import Statements

ROWS = 100
# Executors that the built-in store gets wrong: only TiDB on Kiva may use them.
KIVA_SETTINGS = "set tidb_opt_derive_topn = 1, tidb_opt_partial_ordered_index_for_topn = 'COST'"


def outcome(cursor, sql):
    """Returns the sorted rows as text, or the error."""
    try:
        cursor.execute(sql)
    except pymysql.MySQLError as error:
        return error
    return sorted(repr(row) for row in cursor.fetchall())


def verdict(ours, theirs):
    """Returns the name of an explained result, or None."""
    if isinstance(theirs, Exception):
        code, text = theirs.args
        if isinstance(ours, Exception) and ours.args[0] == code and "coprocessor" not in str(ours):
            return "refused by both"
        # It lacks a function, or panics.
        if code in (1305, 2013) or "runtime error" in text:
            return "failed in the built-in store"
    # With `KIVA_SETTINGS`, TiDB fails to build the request for a partitioned table.
    if isinstance(ours, Exception) and "Not found order by related columns" in str(ours):
        return "failed before a request"
    return "equal" if ours == theirs else None


def prepare(cursor, statements):
    for sql in statements:
        # ANALYZE may meet the statistics that TiDB writes for a new column in the background.
        while "Deadlock" in str(result := outcome(cursor, sql)):
            print(f"retrying after a deadlock: {sql}")
        if isinstance(result, Exception):
            raise result


def report(sql, ours, theirs):
    print(f"unexplained: {sql}")
    for name, one, other in (("Kiva", ours, theirs), ("reference", theirs, ours)):
        if isinstance(one, list) and isinstance(other, list):
            one = f"{len(one)} rows, {[row for row in one if row not in other][:1]}"
        print(f"    {name}: {str(one)[:300]}")


def main(kiva, reference, count=2000, seed=1, *families):
    cursors = [pymysql.connect(host="127.0.0.1", port=int(port), user="root", autocommit=True,
                               conv={}, use_unicode=False).cursor() for port in (kiva, reference)]
    queries, verdicts = Statements(int(seed), families), collections.Counter()
    setup = ["drop database if exists differential", "create database differential",
             "use differential", *queries.setup(ROWS)]
    setup += [f"{verb} table {table}" for table in TABLES for verb in ("analyze", "admin check")]
    for cursor in cursors:
        prepare(cursor, setup)
    for number in range(int(count)):
        settings, sql = queries.settings(), queries.plan() if number % 10 else queries.keyed_limit()
        for cursor in cursors:
            # TiDB closes a connection after a panic of its own.
            cursor.connection.ping(reconnect=True)
            prepare(cursor, ["use differential", settings])
        prepare(cursors[0], [KIVA_SETTINGS])
        ours, theirs = (outcome(cursor, sql) for cursor in cursors)
        found = verdict(ours, theirs)
        verdicts[found or "unexplained"] += 1
        if not found:
            report(f"{settings}; {sql}", ours, theirs)
    print(", ".join(f"{total} {name}" for name, total in verdicts.most_common()))
    return verdicts["unexplained"] > 0


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]) if len(sys.argv) > 2 else __doc__)
