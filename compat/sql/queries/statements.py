"""Statements around random expressions."""

import random
import re

from .expressions import Expressions
from .schema import COLUMNS, GLOBAL_INDEXES, INDEXES, LATER_COLUMNS, TABLES, TEXTS, ZONES

# In a top-n, the built-in store takes NULL for JSON's null, and sorts enums by their names.
SORTABLE = ["int", "decimal", "real", "text", "time", "duration", "condition"]
SQL_MODES = ["''", "default"]


class Statements:
    """Source of random SQL."""

    def __init__(self, seed, families=(), depth=2, only=""):
        self.random = random.Random(seed)
        self.expressions = Expressions(self.random, families)
        self.depth = depth
        self.patterns = [(kind, pattern) for kind, patterns in self.expressions.functions.items()
                         for pattern in patterns if only in pattern]

    def setup(self, rows, all_tables=True):
        """Creates and fills the tables. Zero dates and the like are allowed."""
        yield "set time_zone = 'UTC', sql_mode = 'allow_invalid_dates'"
        yield "create table sink (id decimal(20) primary key)"
        yield from self.table("t", self.expressions.columns, rows, all_tables)
        for table in list(TABLES)[1:] if all_tables else []:
            yield from self.table(table, self.expressions.columns, rows, True)

    def table(self, table, columns, rows, has_indexes):
        key, row_format, partitions = TABLES[table]
        id_type, first_id = ("bigint unsigned", 2**63 - 5) if table == "unsigned_handle" else ("int", -5)
        parts = [f"id {id_type}", "name varchar(10) not null", "title varchar(10) collate utf8mb4_general_ci not null"]
        parts += [f"{name} {column[0]}" for name, column in columns.items()] + [key]
        # A row with a column beyond the 255th has a larger directory.
        unused = [f"unused{number} int as (1)" for number in range(250 if table == "large_rows" else 0)]
        for name, indexed in INDEXES.items() if has_indexes else []:
            scope = "global" if partitions and name in GLOBAL_INDEXES else ""
            parts.append(f"{'unique' if name[0] == 'u' else 'key'} {name} ({indexed}) {scope}")
        yield f"set tidb_row_format_version = {row_format}"
        yield f"create table {table} ({', '.join(unused + parts)}) {partitions}"
        values = [[str(first_id + number) for number in range(rows)], self.spread(TEXTS, rows), self.spread(TEXTS, rows)]
        values += [self.spread(column[2] + ["null"], rows) for column in columns.values()]
        names = ", ".join(["id, name, title", *columns])
        yield f"insert into {table} ({names}) values " + ", ".join(f"({', '.join(row)})" for row in zip(*values))
        yield f"alter table {table} {', '.join(f'add column {it}' for it in LATER_COLUMNS)}"

    def spread(self, values, rows):
        """Returns a value for each row. All occur if there are enough rows."""
        shuffled = self.random.sample(values, len(values))
        return self.random.sample((shuffled * rows)[:rows], rows)

    def settings(self):
        pick = self.random.choice
        return (f"set time_zone = '{pick(ZONES)}', tidb_enable_chunk_rpc = {pick([0, 1, 1])}, "
                f"div_precision_increment = {pick([4, 4, 4, 0, 9])}, sql_mode = {pick(SQL_MODES)}")

    def value(self, kinds=None):
        """Returns an expression of one of these types, or of any."""
        patterns = [pattern for kind, pattern in self.patterns if not kinds or kind in kinds]
        pattern = self.random.choice(patterns or ["bi"])
        return self.expressions.fill(pattern, self.random.randrange(self.depth))

    def function(self):
        """Returns a query for whose sort key the oracle records the value in each row."""
        # TiDB would compute a function of vectors in a projection of its own, which hides the scan.
        hints = "limit_to_cop(), set_var(tidb_opt_projection_push_down = 0)"
        return (f"select /*+ {hints} */ /* project */ id from t use index () "
                f"order by ({self.value()}), id limit 1000")

    def plan(self):
        """Returns a statement that varies tables, indexes and executors."""
        pick, fill = self.random.choice, self.expressions.fill
        table, index = pick(list(TABLES)), pick(list(INDEXES) + [""] * 6)
        covered = re.sub(r"\(\d\)", "", INDEXES.get(index, "id, bi"))
        first = covered.split(",")[0]
        condition = pick([fill("{condition}", self.random.randint(0, self.depth)), self.key_range(first)])
        source = f"{table} use index ({index}) where {condition}"
        direction, limit = pick(["", "desc"]), pick([1, 10, 200])
        number = fill(pick(["{int}", "{decimal}"]), 1)
        # The built-in store groups strings by their bytes, whatever their collation.
        group = pick(["ti", "de", "ts", "en", "du", "ui", "vb", "db", "bt", "js", "ti, da"])
        column = pick(list(self.expressions.columns))
        sortable = "bi" if self.expressions.columns[column][0].startswith(("json", "enum")) else column
        every = ", ".join(["id, name, title", *COLUMNS, *(it.split()[0] for it in LATER_COLUMNS)])
        hint = pick(["", "/*+ agg_to_cop(), hash_agg() */", "/*+ agg_to_cop(), stream_agg() */"])
        return pick([
            f"select {every} from {source}",
            f"select id, name, title, {covered} from {source}",
            f"select id, {covered} from {source}",
            f"select id, {covered} from {source} order by {first} {direction}, id {direction} limit {limit}",
            f"select /*+ index_lookup_pushdown({table}, {index or 'i1'}) */ id, wd from {source}",
            f"select /*+ limit_to_cop() */ id from {source} order by {sortable} {direction}, id limit {limit}",
            f"select id from {source} order by ({self.value(SORTABLE)}) {direction}, id limit {limit}",
            f"select id, ti from {source} order by id {direction} limit {limit} for update",
            f"select {hint} count(*), count({self.value(SORTABLE + ['json'])}), sum({number}), avg(de), sum_int(ti) from {source}",
            f"select {hint} min({column}), max({column}), count({column}) from {source} group by ye",
            f"select {hint} {group}, min({number}), bit_xor(bi), bit_and(ui), bit_or(de), sum(fl), avg(ti)"
            f" from {source} group by {group}",
            f"select {hint} {first}, count(*) from {table} use index ({pick(['i1', 'i3', 'i5'])}) group by {first}"
            if first in ("ti", "ts", "ui", "id") else f"select distinct {hint} {group} from {source}",
            f"replace into sink select id from {source}",
            f"update {pick(['', 'ignore'])} {table} set ti = ti where {condition}",
        ])

    def keyed_limit(self):
        """Returns a query that can become a limit of each partition, or one with ties."""
        pick = self.random.choice
        table, key = pick([("common_handle", "name"), ("collated_handle", "title")])
        order, way = pick(["id", "ti, id", "de desc, id"]), pick(["", "desc"])
        limit = pick([1, 2, 7, 40])
        return pick([
            f"select id, n from (select id, row_number() over (partition by {key} order by {order}) n "
            f"from {table}) numbered where n <= {limit}",
            f"select id, ci from {pick(list(TABLES))} use index (i9) order by ci {way}, id {way} limit {limit}",
        ])

    def key_range(self, column):
        values = self.expressions.columns.get(column, (0, 0, ["-5", "0", "3", "17"]))[2]
        one, other = self.random.choice(values), self.random.choice(values)
        return self.random.choice([f"{column} in ({one}, {other})", f"{column} > {one}", "true",
                                   f"({column} <= {one} or {column} is null)"])
