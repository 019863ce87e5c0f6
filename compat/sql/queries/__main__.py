"""Prints the statements that create the tables, and then random queries, one on a line."""

import argparse

from .expressions import FAMILIES
from .statements import Statements

parser = argparse.ArgumentParser(prog="python3 -m queries", description=__doc__)
parser.add_argument("families", nargs="*", help=f"of {', '.join(FAMILIES)}; all by default")
parser.add_argument("--count", type=int, default=1000, help="number of queries")
parser.add_argument("--seed", type=int, default=1)
parser.add_argument("--depth", type=int, default=2, help="deepest nesting of functions")
parser.add_argument("--rows", type=int, default=40, help="rows of each table")
parser.add_argument("--only", default="", help="text that the outermost pattern has to contain")
parser.add_argument("--plans", type=float, default=0, metavar="SHARE",
                    help="share of the queries that vary tables, indexes and executors")
options = parser.parse_args()

statements = Statements(options.seed, options.families, options.depth, options.only)
print(*statements.setup(options.rows, all_tables=options.plans > 0), sep="\n")
for number in range(options.count):
    if number % 10 == 0:
        print(statements.settings())
    is_plan = statements.random.random() < options.plans
    print(statements.plan() if is_plan else statements.function())
