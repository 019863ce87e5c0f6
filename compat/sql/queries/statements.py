"""Statements around random expressions."""

import random

from .expressions import Expressions
from .schema import INDEXES, TABLES, TEXTS, ZONES


class Statements:
    """Source of random SQL."""

    def __init__(self, seed, families=(), depth=2, only=""):
        self.random = random.Random(seed)
        self.expressions = Expressions(self.random, families)
        self.depth = depth
        self.patterns = [pattern for patterns in self.expressions.functions.values()
                         for pattern in patterns if only in pattern]

    def setup(self, rows, all_tables=True):
        """Creates and fills the tables. Zero dates and the like are allowed."""
        yield "set time_zone = 'UTC', sql_mode = 'allow_invalid_dates'"
        columns = self.expressions.columns
        definitions = ", ".join(f"{name} {column[0]}" for name, column in columns.items())
        indexes = ", ".join(f"key {name} ({parts})" for name, parts in INDEXES.items())
        for table, (key, row_format, options) in list(TABLES.items())[:None if all_tables else 1]:
            yield f"set tidb_row_format_version = {row_format}"
            yield (f"create table {table} (id int, name varchar(10) not null, {definitions}, {key}, "
                   f"unique (id, ci), {indexes}) {options}")
            values = [[str(number - 5) for number in range(rows)], self.spread(TEXTS, rows)]
            values += [self.spread(column[2] + ["null"], rows) for column in columns.values()]
            yield f"insert into {table} values " + ", ".join(f"({', '.join(row)})" for row in zip(*values))
            yield f"alter table {table} add column later decimal(4,1) not null default 1.5"
        yield "set sql_mode = ''"

    def spread(self, values, rows):
        """Returns a value for each row. All occur if there are enough rows."""
        shuffled = self.random.sample(values, len(values))
        return self.random.sample((shuffled * rows)[:rows], rows)

    def settings(self):
        pick = self.random.choice
        return (f"set time_zone = '{pick(ZONES)}', tidb_enable_chunk_rpc = {pick([0, 1, 1])}, "
                f"div_precision_increment = {pick([4, 4, 4, 0, 9])}")

    def value(self):
        return self.expressions.fill(self.random.choice(self.patterns), self.random.randrange(self.depth))

    def function(self):
        """Returns a query for whose sort key the oracle records the value in each row."""
        return (f"select /*+ limit_to_cop() */ /* project */ id from t use index () "
                f"order by ({self.value()}), id limit 1000")

    def plan(self):
        pick, fill = self.random.choice, self.expressions.fill
        index = pick(list(INDEXES) + [""] * 4)
        source = f"{pick(list(TABLES))} use index ({index})"
        source += fill(" where {condition}", self.random.randint(0, self.depth))
        number = fill(pick(["{int}", "{decimal}"]), 1)
        group = pick(["ti", "de", "ts", "en", "du", "ui", "vb", "db"])
        hint = pick(["", "/*+ agg_to_cop(), hash_agg() */", "/*+ agg_to_cop(), stream_agg() */"])
        covered = INDEXES.get(index, "bi").replace("(2)", "")
        return pick([
            f"select * from {source}",
            f"select id, name, {covered} from {source}",
            f"select id from {source} order by ({self.value()}) {pick(['', 'desc'])}, id limit 20",
            f"select id from {source} order by id desc limit {pick([1, 10, 200])}",
            f"select {hint} count(*), count({self.value()}), sum({number}), avg(de) from {source}",
            f"select {hint} {group}, min({number}), max(dt), max(en), min(vb), bit_xor(bi), sum(fl)"
            f" from {source} group by {group}",
        ])
