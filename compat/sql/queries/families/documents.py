"""Functions, casts and comparisons of JSON."""

from .logic import CHOICES, TESTS, TRUTHS, typed


def quoted(texts):
    """Returns SQL literals."""
    return ["'" + text.replace("\\", "\\\\") + "'" for text in texts]


NESTED = quoted([
    '{}', '[]', '[[]]', '[1, 2, 3]', '[2, 1.0]', '[1, [2, [3, {"a": 4}]], "a", null, true]',
    '{"a": 1}', '{"a": null, "b": {"a": [1, {"b": 2}], "c": false}, "b c": "x"}',
    '{"b": {"c": null, "d": 1}, "a": [1]}', '[{"a": 1, "b": 2}, {"a": [3]}]',
    '{"aa": 1e15, "ä": -0.0, "": 1.5e-16}', '2', '"a"', 'null',
])
SCALARS = quoted([
    '0', '0.0', '1', '1.000000001', '-1', '2.5', '-3.5', '-2e6', '1e19', '-1e30', '1e300',
    '9223372036854775807', '9223372036854775808', '9.223372036854775808e18', '18446744073709551615',
    'true', 'false', 'null', '""', '" 12.5"', '"-1.5x"', '" -7"', '"1e3"', '"1e30"',
    '"-99999999999999999999"', '"18446744073709551616"', '"a"', '"2001-02-03 04:05:06.789"',
    '"2026-02-30"', '"12:34:56.7"', '"900:00:00"', r'"\"q\" \\ \n\u0001\u2028 \ud83d\ude00"',
])
ODD_TEXTS = quoted(['', ' 1 ', '01', '[1,]', '{"a"}', '1 2', 'tru', '"', '"a"b"', r'"\x"',
                    r'"\ud800"', r'"\ud800\u0041"', '1e400', '{"a": 1, "a": 2}', '-0', '1E+2'])
CELLS = quoted(['$', '$.a', '$.b', '$.b.a', '$.b.a[1].b', '$."b c"', '$.z', '$[0]', '$[1]',
                '$[1][1]', '$[9]', '$[last]', '$[last-1]', '$[last - 9]', '$[0][0]', '$[0].a',
                '$.a[0]', '$.a[1]', ' $ . b [ 0 ] .c'])
WILDCARDS = quoted(['$.*', '$[*]', '$[*].a', '$**.a', '$**[0]', '$**[*]', '$.b**.*',
                    '$**.b**[last]', '$[0 to 1]', '$[1 to last]', '$[last-1 to 9]',
                    '$[0 to last-1]', '$.*[0 to 0]'])
ODD_PATHS = quoted(['', 'a', '$a', '$.', '$.1', '$.ä', '$."a', '$**', '$*.a', '$***.a', '$[', '$[1',
                    '$[-1]', '$[1 to]', '$[2 to 1]', '$[last to last]', '$[1to 2]', '$[last-]',
                    '$[4294967296]', '$.a b', r'$.\u0061'])

COLUMNS = {
    "jn": ("json", "json", NESTED),
    "jv": ("json", "json", SCALARS),
    "jt": ("json", "json", [f"cast({value} as json)" for value in [
        "date'2001-02-03'", "timestamp'2001-02-03 04:05:06.789'",
        "timestamp'2026-12-31 23:59:59.999999'", "time'-01:02:03.45'", "time'12:00:00'", "x'00ff'",
        "cast('a' as binary(3))", "cast(1 as unsigned)"]]),
    # Not all values: the built-in store's warnings about other decimals have unfilled placeholders.
    "jd": ("json", "json_amount",
           SCALARS[:10] + SCALARS[11:18] + quoted(['"12.5"', '"1e3"', '"a"', '[1]'])),
    # No duration, which becomes a time of today. No date and no fraction, because TiDB gives
    # their casts other digits than the type has.
    "jm": ("json", "moment",
           SCALARS[-8:] + ["'1'", "cast(timestamp'2026-12-31 23:59:59' as json)"]),
    "jx": ("text", "source", NESTED + SCALARS[::3]),
    "jo": ("text", "odd_source", ODD_TEXTS + SCALARS[-3:]),
    "jp": ("varchar(30)", "cell", CELLS),
    "jw": ("varchar(30)", "path", CELLS[:4] + WILDCARDS),
}
CONSTANTS = {"source": NESTED + SCALARS + ODD_TEXTS, "cell": CELLS + WILDCARDS[:1],
             "path": CELLS + WILDCARDS, "odd_path": ODD_PATHS}
FUNCTIONS = {
    # Row by row, TiDB's IFNULL of JSON drops an error of its first argument, so that is a column.
    "json": typed([it.replace("ifnull({own}", "ifnull(jn") for it in CHOICES], "json") + [
        "cast({any} as json)", "cast({source} as json)", "cast({condition} as json)",
        "if(json_valid({odd_source}), cast(jo as json), null)", "json_extract({json}, {path})",
        "json_extract({json}, {cell})", "json_extract({source}, {path}, {path})",
        "json_extract({json}, {odd_path})", "json_array({any}, {json}, {condition})",
        "json_object('k', {any}, ifnull({text}, 'k'), {json})", "json_object({text}, 1)",
        "json_remove({json}, {cell})", "json_remove(jn, '$[0]', '$.b.a[last]', '$.a')",
        "json_merge({json}, {json}, {json})", "json_merge_patch({json}, {json})",
        "json_merge_patch(jn, {source}, {json})",
    ] + [f"json_{edit}({{json}}, {pairs})" for edit in ["set", "insert", "replace", "array_append"]
         for pairs in ["{cell}, {any}", "jp, {json}, {cell}, 1"]],
    "condition": typed(TESTS + TRUTHS, "json") + [
        "{json} = {any}", "{json} < {any}", "json_valid({any})", "json_valid({json})",
        "json_valid({odd_source})", "json_contains({json}, {json})",
        "json_contains({json}, {source}, {cell})", "{any} member of ({json})",
    ],
    "int": ["json_length({json})", "json_length({json}, {cell})", "cast({json} as signed)",
            "cast({json} as unsigned)"],
    "real": ["cast({json} as double)", "{json} + 1"],
    "decimal": ["cast({json_amount} as decimal(10,2))", "cast({json_amount} as decimal(65,20))"],
    "text": ["json_type({json})", "json_unquote({json})", "json_unquote({source})",
             "cast({json} as char)", "cast({json} as char(5))", "cast({json} as binary(12))"],
    "time": ["cast({moment} as date)", "cast({moment} as datetime)",
             "cast({moment} as datetime(2))"],
    "duration": ["cast({json} as time)"],
    # In TiDB, the zero that stands for an invalid time has no fraction when it becomes text.
    "unnested": ["cast({json} as time(6))", "cast({moment} as time(1))"],
}
