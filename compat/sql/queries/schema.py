"""Tables with columns of all types, and their values."""

INTS = ["0", "1", "-1", "2", "3", "7", "-128", "127", "100"]
LARGE = ["9223372036854775807", "-9223372036854775808", "4294967296", "20010203040506", "991231"]
DECIMALS = ["0.00", "1.50", "-1.50", "2.25", "99999.99", "-0.01", "7.00", "0.50"]
WIDE = ["-123456789012345678901234.1234567890123", "18446744073709551615.5", "0.00000000000000000001"]
REALS = ["0e0", "1.5e0", "-2.5e0", "7e0", "1e10", "0.125e0", "0.1e0"]
TEXTS = ["''", "'a'", "'a  '", "'A'", "'ab'", "'Äb'", "'b%'", "'12'", "'-1.5x'", "'ß'", "'日本'", "' 1e3'"]
TIMES = ["'2001-02-03 04:05:06.789'", "'2026-07-01 23:30:00'", "'1971-01-01 00:00:00'",
         "'2024-02-29 23:59:59.999'"]
DURATIONS = ["'00:00:00'", "'-01:02:03.5'", "'838:59:59'", "'12:00:00'"]
DOCUMENTS = ["'1'", "'-2.5'", "'true'", "'null'", "'\"s\"'", "'[]'", "'[1, \"a\", [2]]'",
             "'{\"k\": null, \"a\": {\"b\": [1, 2]}}'"]

# Name: SQL type, type in patterns, values.
COLUMNS = {
    "ti": ("tinyint", "int", INTS),
    "bi": ("bigint", "int", INTS + LARGE),
    "ui": ("bigint unsigned", "int", ["0", "1", "200", "65535", "18446744073709551615"]),
    "ye": ("year", "int", ["1901", "2026", "0"]),
    "bt": ("bit(10)", "int", ["0", "1", "1023"]),
    "de": ("decimal(10,2)", "decimal", DECIMALS),
    "md": ("decimal(22,9)", "decimal", DECIMALS + ["-1234567890123.123456789", "0.000000001"]),
    "wd": ("decimal(50,20)", "wide", DECIMALS + WIDE),
    "fl": ("float", "real", REALS),
    "db": ("double", "real", REALS + ["1e308", "-1e19", "1e-7"]),
    "vc": ("varchar(10)", "text", TEXTS),
    "ch": ("char(10)", "text", TEXTS),
    "ci": ("varchar(10) collate utf8mb4_general_ci", "text", TEXTS),
    "vb": ("varbinary(10)", "text", TEXTS),
    "en": ("enum('b','a','12')", "text", ["'a'", "'b'", "'12'"]),
    "se": ("set('x','y')", "text", ["''", "'x'", "'x,y'"]),
    "da": ("date", "time", ["'2001-02-03'", "'2026-07-02'", "'9999-12-31'"]),
    "dt": ("datetime(3)", "time", TIMES),
    "ts": ("timestamp(3)", "time", TIMES),
    "du": ("time(1)", "duration", DURATIONS),
    "js": ("json", "json", DOCUMENTS),
    "ve": ("vector", "vector", ["'[0,0,0]'", "'[1,2,3]'", "'[-1.5,0.25,1e10]'"]),
    "uc": ("varchar(10) collate utf8mb4_unicode_ci", "collated", TEXTS),
    "ai": ("varchar(10) collate utf8mb4_0900_ai_ci", "collated", TEXTS),
    "nb": ("varchar(10) collate utf8mb4_0900_bin", "collated", TEXTS),
    "gc": ("varchar(10) collate gbk_chinese_ci", "collated", TEXTS[:5] + ["'日本'"]),
    "gb": ("varchar(10) collate gbk_bin", "collated", TEXTS[:5] + ["'日本'"]),
    "hc": ("varchar(10) collate gb18030_chinese_ci", "collated", TEXTS),
    "hb": ("varchar(10) collate gb18030_bin", "collated", TEXTS),
    "la": ("varchar(10) collate latin1_bin", "collated", TEXTS[:5]),
}
# Columns that are added to the filled tables, so that the rows lack them.
LATER_COLUMNS = ["d1 decimal(4,1) not null default 1.5", "d2 varchar(4) default 'x'", "d3 int",
                 "d4 timestamp(2) default '2001-02-03 04:05:06.78'", "d5 bit(9) default 300",
                 "d6 enum('a','b') not null", "d7 float default 0.1", "d8 json not null",
                 "d9 time default '-1:00'", "doubled bigint as (ti * 2) virtual"]
CONSTANTS = {
    "int": INTS + LARGE[:1],
    "decimal": DECIMALS,
    "real": REALS,
    "text": TEXTS,
    "time": [f"timestamp{time}" for time in TIMES],
    "duration": ["time'12:00:00'", "time'-00:00:01.25'"],
    "json": [f"cast({document} as json)" for document in DOCUMENTS],
    "vector": ["vec_from_text('[1,2,3]')"],
}
ZONES = ["UTC", "Europe/Berlin", "America/Los_Angeles", "+05:30", "-08:00"]

# Name: columns. With the tables below, their entries have every layout.
INDEXES = {"i1": "ti, vc", "i2": "ci, de", "i3": "ts, en", "i4": "vb(2), du, fl", "i5": "ui, ch",
           "i6": "uc(1), name, bt", "i7": "gb, nb, la, se", "i8": "ai, gc, hc, da",
           "i9": "ci(1)", "u1": "id", "u2": "vc, id", "u3": "db, ci, id"}
# Name: key, row format, partitions. Functions are tried on the first.
TABLES = {
    "t": ("primary key (id)", 2, ""),
    "unsigned_handle": ("primary key (id)", 2, ""),
    "large_rows": ("primary key (id)", 2, ""),
    "old_rows": ("primary key (id) nonclustered", 1, ""),
    "common_handle": ("primary key (name, id) clustered", 2, ""),
    "old_common_handle": ("primary key (id, name) clustered", 1, ""),
    "prefix_handle": ("primary key (title(1), id) clustered", 2, ""),
    "collated_handle": ("primary key (title, id) clustered", 2, ""),
    "partitioned": ("primary key (id) nonclustered", 2, "partition by hash (id) partitions 2"),
    "partitioned_clustered": ("primary key (id, name) clustered", 2, "partition by hash (id) partitions 2"),
}
# Indexes of partitioned tables that have the entries of all partitions.
GLOBAL_INDEXES = ["i1", "i3", "u1", "u2"]
