"""Runs random queries through TiDB on Kiva and TiDB on its built-in store, and compares the rows.

    python3 differential.py KIVA_PORT REFERENCE_PORT [QUERIES] [SEED]

Both servers listen on 127.0.0.1 and accept root without a password. The database `differential`
is dropped and created on both. Needs the package `pymysql`.
"""

import collections
import random
import sys

import pymysql

INTS = ["0", "1", "-1", "2", "7", "-128", "127", "100"]
LARGE = ["9223372036854775807", "-9223372036854775808", "4294967296"]
DECIMALS = ["0.00", "1.50", "-1.50", "2.25", "99999.99", "-0.01", "7.00"]
REALS = ["0e0", "1.5e0", "-2.5e0", "7e0", "1e10", "0.125e0"]
TEXTS = ["''", "'a'", "'a  '", "'A'", "'ab'", "'Äb'", "'b%'", "'12'", "'-1.5x'", "'ß'", "'日本'"]
TIMES = ["'2001-02-03 04:05:06.789'", "'2026-07-01 23:30:00'", "'1971-01-01 00:00:00'"]
DURATIONS = ["'00:00:00'", "'-01:02:03.5'", "'838:59:59'", "'12:00:00'"]

# Name: SQL type, family, values.
COLUMNS = {
    "ti": ("tinyint", "int", INTS),
    "bi": ("bigint", "int", INTS + LARGE),
    "ui": ("bigint unsigned", "int", ["0", "1", "200", "65535", "18446744073709551615"]),
    "ye": ("year", "int", ["1901", "2026", "0"]),
    "bt": ("bit(10)", "int", ["0", "1", "1023"]),
    "de": ("decimal(10,2)", "decimal", DECIMALS),
    "wd": ("decimal(50,20)", "decimal", DECIMALS + ["-123456789012345678901234.1234567890123"]),
    "fl": ("float", "real", REALS),
    "db": ("double", "real", REALS),
    "vc": ("varchar(10)", "text", TEXTS),
    "ch": ("char(10)", "text", TEXTS),
    "ci": ("varchar(10) collate utf8mb4_general_ci", "text", TEXTS),
    "vb": ("varbinary(10)", "text", TEXTS),
    "en": ("enum('b','a','12')", "text", ["'a'", "'b'", "'12'"]),
    "da": ("date", "time", ["'2001-02-03'", "'2026-07-02'"]),
    "dt": ("datetime(3)", "time", TIMES),
    "ts": ("timestamp(3)", "time", TIMES),
    "du": ("time(1)", "duration", DURATIONS),
    "se": ("set('x','y')", None, ["''", "'x'", "'x,y'"]),
    "js": ("json", None, ["'1'", "'[1, \"a\"]'", "'{\"k\": null}'", "'\"s\"'"]),
}
CONSTANTS = {"int": INTS + LARGE[:1], "decimal": DECIMALS, "real": REALS, "text": TEXTS,
             "time": [f"timestamp{time}" for time in TIMES], "duration": ["time'12:00:00'"]}
INDEXES = {"i1": "ti, vc", "i2": "ci, de", "i3": "ts, en", "i4": "vb(2), du, fl", "i5": "ui, ch"}
# Name: key, row format.
TABLES = {
    "int_handle": ("primary key (id)", 2),
    "old_rows": ("primary key (id) nonclustered", 1),
    "common_handle": ("primary key (name, id) clustered", 2),
    "partitioned": ("primary key (id) nonclustered", 2),
}
ROWS = 300
SESSION = "set time_zone = 'Europe/Berlin'"

# Family: patterns of its expressions. A word in braces is an expression of that family.
FUNCTIONS = {
    "int": ["{int} + {int}", "{int} - {int}", "{int} * {int}", "{int} div {int}", "{int} % {int}",
            "-{int}", "abs({int})", "{int} & {int}", "{int} | {int}", "{int} ^ {int}", "~{int}",
            "{int} << {int}", "{int} >> {int}", "{decimal} div {decimal}", "length({text})",
            "char_length({text})", "ascii({text})", "crc32({text})", "strcmp({text}, {text})",
            "cast({real} as signed)", "cast({decimal} as signed)", "cast({text} as signed)",
            "cast({int} as unsigned)", "year({time})", "month({time})", "hour({duration})",
            "{condition}", "{condition}"],
    "decimal": ["{decimal} + {decimal}", "{decimal} - {int}", "{decimal} * {decimal}",
                "{decimal} / {decimal}", "{decimal} % {decimal}", "-{decimal}", "abs({decimal})",
                "cast({decimal} as decimal(6,1))", "cast({real} as decimal(20,3))",
                "cast({text} as decimal(8,2))"],
    "real": ["{real} + {real}", "{real} - {int}", "{real} * {decimal}", "{real} / {real}",
             "{real} % {real}", "-{real}", "{text} + {real}"],
    "text": ["concat({text}, {text})", "concat_ws({text}, {text}, {int})", "md5({text})",
             "substring({text}, {int})", "substring({text}, {int}, {int})",
             "cast({decimal} as char)", "cast({time} as char)", "cast({duration} as char)",
             "cast({text} as char(1))"],
    "condition": ["{condition} and {condition}", "{condition} or {condition}", "not {condition}",
                  "{condition} xor {condition}", "{real} is true", "{decimal} is false",
                  "{text} like {pattern}"],
}
CHOICES = ["if({condition}, {own}, {own})", "ifnull({own}, {own})", "coalesce({own}, {own}, {own})",
           "case when {condition} then {own} when {condition} then {own} end"]
TESTS = [f"{{own}} {sign} {{own}}" for sign in ["<", "<=", ">", ">=", "=", "<>", "<=>"]]
TESTS += ["{own} is null", "{own} in ({own}, {own}, {own})"]


class Queries:
    """Source of random SQL."""

    def __init__(self, seed):
        self.random = random.Random(seed)

    def expression(self, family, depth):
        pick = self.random.choice
        own = family
        if family == "pattern":
            return pick(["'a%'", "'%b'", "'_'", "'%\\\\%'", "'ä_'", "vc"])
        if family == "condition" and (depth <= 0 or self.random.random() < 0.7):
            own, pattern = pick(list(CONSTANTS)), pick(TESTS)
        elif family != "condition" and (depth <= 0 or self.random.random() < 0.3):
            if self.random.random() < 0.3:
                return pick(CONSTANTS[family] + ["null"])
            return pick([name for name, column in COLUMNS.items() if column[1] == family])
        else:
            pattern = pick(FUNCTIONS.get(family, []) + CHOICES)
        first, *others = pattern.split("{")
        for part in others:
            name, rest = part.split("}")
            first += f"({self.expression(own if name == 'own' else name, depth - 1)}){rest}"
        return first

    def query(self):
        pick = self.random.choice
        index = pick(list(INDEXES) + [""] * 4)
        source = f"{pick(list(TABLES))} use index ({index})"
        source += f" where {self.expression('condition', self.random.randint(0, 3))}"
        value = self.expression(pick(list(CONSTANTS)), 2)
        number = self.expression(pick(["int", "decimal"]), 1)
        group = pick(["ti", "de", "ts", "en", "du", "ui", "vb", "db"])
        hint = pick(["", "/*+ agg_to_cop(), hash_agg() */", "/*+ agg_to_cop(), stream_agg() */"])
        covered = INDEXES.get(index, "bi").replace("(2)", "")
        return pick([
            f"select * from {source}",
            f"select id, name, {covered} from {source}",
            f"select id, {value} from {source}",
            f"select id from {source} order by {value} {pick(['', 'desc'])}, id limit 20",
            f"select id from {source} order by id desc limit {pick([1, 50, 200])}",
            f"select {hint} count(*), count({value}), sum({number}), avg(de) from {source}",
            f"select {hint} {group}, min({number}), max(dt), max(en), min(vb), bit_xor(bi), sum(db)"
            f" from {source} group by {group}",
        ])

    def setup(self):
        yield from ["drop database if exists differential", "create database differential",
                    "use differential", SESSION]
        columns = ", ".join(f"{name} {column[0]}" for name, column in COLUMNS.items())
        indexes = ", ".join(f"key {name} ({parts})" for name, parts in INDEXES.items())
        for table, (key, row_format) in TABLES.items():
            partitions = "partition by hash (id) partitions 3" if table == "partitioned" else ""
            yield f"set tidb_row_format_version = {row_format}"
            yield (f"create table {table} (id int, name varchar(10) not null, {columns}, {key}, "
                   f"unique (id, ci), {indexes}) {partitions}")
            rows = []
            for number in range(ROWS):
                values = [self.random.choice(column[2] + ["null"]) for column in COLUMNS.values()]
                rows.append(f"({number - 20}, {self.random.choice(TEXTS)}, {', '.join(values)})")
            yield f"insert into {table} values {', '.join(rows)}"
            yield f"alter table {table} add column later decimal(4,1) not null default 1.5"
            yield f"analyze table {table} all columns"
            yield f"admin check table {table}"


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
    queries, verdicts = Queries(seed), collections.Counter()
    for sql in queries.setup():
        for cursor in cursors:
            # ANALYZE may meet the statistics that TiDB writes for a new column in the background.
            while "Deadlock" in str(result := outcome(cursor, sql)):
                print(f"retrying after a deadlock: {sql}")
            if isinstance(result, Exception):
                raise result
    for number in range(count):
        for cursor in cursors:
            # TiDB closes a connection after a panic of its own.
            cursor.connection.ping(reconnect=True)
            cursor.execute("use differential")
            cursor.execute(f"{SESSION}, tidb_enable_chunk_rpc = {number % 2}")
        sql = queries.query()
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
