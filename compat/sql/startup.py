"""Starts TiDB twice on a new cluster, and fails if it logs a warning or an error about Kiva.

Needs `mysql`, and an idle machine: TiDB also warns of slow calls. The messages that no store can
prevent are listed here, each with its cause.
"""

import collections
import re
import subprocess
import sys
import time

from cluster import argument_parser, running_cluster

# Causes by text of the message.
OF_TIDB_ITSELF = {
    "Automatic TLS Certificate creation is disabled": "a default of TiDB",
    "sysvar cache is empty": "true of every start",
    "GetCgroupCPU": "the machine has no CPU quota",
    "should be greater than @@tidb_ddl_disk_quota": "its --temp-dir has less than 100 GiB",
    "resource group name does not exist": "it looks only in its own cache, which a user's first request fills",
    "context canceled": "it cancels calls and streams that it has just begun",
    '["[router] failed to create the leader router stream connection"]\n': "the same, without the error",
}
# Time for the background tasks of TiDB to make their first calls.
WATCH_SECONDS = 20


def main():
    with running_cluster(argument_parser(__doc__).parse_args()) as cluster:
        for is_restart in (False, True):
            if is_restart:
                cluster.kill("sql")
                cluster.start_sql_server()
            subprocess.run(cluster.mysql("-e", "SELECT COUNT(*) FROM mysql.user"), check=True,
                           stdout=subprocess.DEVNULL)
            time.sleep(WATCH_SECONDS)
        with open(cluster.directory / "sql.log") as log:
            lines = [line for line in log if re.search(r"\] \[(WARN|ERROR)\] ", line)]
    known = collections.Counter(next((text for text in OF_TIDB_ITSELF if text in line), line)
                                for line in lines)
    for text, count in known.most_common():
        print(f"{count:5}  {text.strip()}: {OF_TIDB_ITSELF.get(text, 'UNEXPECTED')}")
    sys.exit(any(text not in OF_TIDB_ITSELF for text in known))


if __name__ == "__main__":
    main()
