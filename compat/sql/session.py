"""Replays session.txt in one `mysql` client, on TinySQL or TiDB with three stores of Kiva.

A line of the file is a comment (#), a statement (mysql>, continued with ->), an action on the
cluster (!), or a row that the statement above must return. An error is compared by its number.
"""

import pathlib
import re
import subprocess
import sys

from cluster import argument_parser, running_cluster

# Small regions, so that a query reads from several ones.
STORE_CONFIG = "region-max-keys = 1500\nregion-piece-keys = 1000\n"
END = "end of the result"


def steps(text):
    """Returns statements and actions, each with its expected rows."""
    found = []
    for line in re.sub(r"\n +-> +", " ", text).splitlines():
        if line.startswith(("mysql> ", "! ")):
            found.append((line, []))
        elif line and not line.startswith("#"):
            found[-1][1].append(" | ".join(value.strip() for value in line.split("|")))
    return found


def act(cluster, action):
    match action.split():
        case ["kill", "store", store]:
            cluster.kill_store(int(store))
        case ["start", "store", store]:
            cluster.start_store(int(store))
        case ["wait", "for", count, "regions"]:
            cluster.wait_for_regions(int(count))
        case _:
            sys.exit(f"unknown action: {action}")


def execute(client, statement):
    """Returns the rows of a statement, or its error."""
    print(f"{statement}\nSELECT '{END}';", file=client.stdin, flush=True)
    rows = []
    while (line := client.stdout.readline()) != f"{END}\n":
        # Numbers from 2000 are errors of the client itself.
        if not line or re.match(r"ERROR 2\d\d\d ", line):
            sys.exit(f"the connection is lost: {line or rows}")
        rows.append(line.rstrip("\n").replace("\t", " | "))
    # Some clients repeat a statement before its error.
    return [row for row in rows if row.startswith("ERROR ")] or rows


def replay(cluster, client):
    passed = failed = 0
    for line, expected in steps(pathlib.Path(__file__).with_name("session.txt").read_text()):
        print(line, flush=True)
        prompt, text = line.split(" ", 1)
        if prompt == "!":
            act(cluster, text)
            continue
        rows = execute(client, text)
        for row in rows:
            print(row)
        if [re.sub(r"^(ERROR \d+).*", r"\1", row) for row in rows] == expected:
            passed += 1
        else:
            failed += 1
            print("FAILED, expected:", *expected or ["no rows"], sep="\n")
            # Later statements depend on the effect of this one.
            if not expected:
                break
    print(f"session: {passed} passed, {failed} failed")
    return failed == 0


def main():
    with running_cluster(argument_parser(__doc__).parse_args(), STORE_CONFIG) as cluster:
        command = cluster.mysql("--force", "--unbuffered", "--skip-reconnect", "--comments")
        with subprocess.Popen(command, text=True, stdin=subprocess.PIPE, stdout=subprocess.PIPE,
                              stderr=subprocess.STDOUT) as client:
            if not replay(cluster, client):
                sys.exit(1)


if __name__ == "__main__":
    main()
