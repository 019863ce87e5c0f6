"""Restores a database of TiDB into a new cluster, as of the moment before a table was dropped.

The restore needs a full backup, an incremental one and the log, under which random DDL runs. Needs
the client `mysql`.
"""

import itertools
import json
import subprocess
import sys
import tempfile

import random_ddl
from cluster import Cluster, argument_parser, running_cluster

CONTENTS = """
    SELECT COUNT(*), SUM(total), SUM(CRC32(note)) FROM shop.orders;
    SELECT COUNT(*) FROM shop.orders USE INDEX (by_total) WHERE total > 100;
    SELECT * FROM shop.customers ORDER BY id;
    SELECT user FROM mysql.user ORDER BY user;
    ADMIN CHECK TABLE shop.orders;
    ADMIN CHECK TABLE shop.customers;
"""


def sql(cluster, statements):
    return subprocess.check_output(cluster.mysql("-e", statements), text=True)


def ctl(cluster, *arguments):
    return [cluster.kiva, "ctl", "--schedulers", cluster.address(2), *arguments]


def checked_contents(cluster: Cluster) -> str:
    """Checks the indexes of all tables, and returns their definitions and checksums."""
    checks = "".join(f"{check} TABLE churn.{table};"
                     for table in sql(cluster, "SHOW TABLES FROM churn").split()
                     for check in ["SHOW CREATE", "ADMIN CHECK", "ADMIN CHECKSUM"])
    return sql(cluster, CONTENTS + checks)


def back_up(cluster, location, changes):
    """Returns the timestamp before the loss, and the contents at that time."""
    double = "INSERT INTO shop.orders (total, note) SELECT id, MD5(id) FROM shop.orders;"
    sql(cluster, f"""
        CREATE DATABASE shop;
        CREATE TABLE shop.orders (id INT AUTO_INCREMENT PRIMARY KEY, total INT, note LONGTEXT);
        INSERT INTO shop.orders (total, note) VALUES (1, REPEAT('x', 3000000));
        {double * 10}""")
    subprocess.check_call(ctl(cluster, "backup", "create", location))
    sql(cluster, f"ALTER TABLE shop.orders ADD INDEX by_total (total); CREATE USER clerk; {double}")
    subprocess.check_call(ctl(cluster, "backup", "create", location, "--incremental"))
    log = subprocess.Popen(ctl(cluster, "backup", "log", location, "--interval", "1s"),
                           stdout=subprocess.PIPE)
    cluster.processes["log"] = log
    log.stdout.readline()
    sql(cluster, """
        CREATE TABLE shop.customers (id INT PRIMARY KEY, name VARCHAR(20) UNIQUE);
        INSERT INTO shop.customers VALUES (1, 'Ann'), (2, 'Bob');
        UPDATE shop.orders SET total = total + 7 WHERE id % 3 = 0;
        DELETE FROM shop.orders WHERE id % 5 = 0;""")
    sql(cluster, "CREATE DATABASE churn")
    for change in changes[:-5]:
        sql(cluster, f"USE churn; {change}")
    contents = checked_contents(cluster)
    before = json.loads(subprocess.check_output(ctl(cluster, "tso", "--json")))["timestamp"]
    sql(cluster, "DROP TABLE shop.orders; USE churn;" + "".join(changes[-5:]))
    cluster.processes.pop("log").terminate()
    if log.wait() != 0:
        sys.exit("the log backup has failed")
    return before, contents


def main():
    parser = argument_parser(__doc__)
    parser.add_argument("--seed", type=int, default=1, help="seed of the DDL")
    arguments = parser.parse_args()
    changes = list(itertools.islice(random_ddl.statements(arguments.seed), 50))
    with tempfile.TemporaryDirectory(prefix="kiva-sql-backup-") as location:
        with running_cluster(arguments) as source:
            before, expected = back_up(source, location, changes)

        class RestoredCluster(Cluster):
            def start_sql_server(self, *options):
                subprocess.check_call(ctl(self, "restore", location, "--at", str(before)))
                super().start_sql_server(*options)

        with running_cluster(arguments, kind=RestoredCluster) as target:
            if (found := checked_contents(target)) != expected:
                sys.exit(f"expected:\n{expected}found:\n{found}")
            sql(target, """
                INSERT INTO shop.orders (total, note) VALUES (1, 'new');
                ALTER TABLE shop.customers ADD COLUMN city TEXT;
                ADMIN CHECK TABLE shop.orders;
                ADMIN CHECK TABLE shop.customers;""")
    print("the database is restored, and takes writes")


if __name__ == "__main__":
    main()
