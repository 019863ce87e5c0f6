"""Arithmetic, and casts between numbers and strings."""

NUMERALS = ["'1e'", "'1e+'", "'-'", "'-.5'", "'+7.'", "'1e400'", "'-1e100'", "'1e-100'", "'1.5e1x'", "' 12 '",
            "'9223372036854775808'", "'18446744073709551616'", "'-9223372036854775809z'", "'-0'",
            "'1\\0x'", "'\\t3\\n'", "'0.000000000000000000000000000000051'", "'1e2e'", "'--1'",
            "'1e99999999999999999999'"]
COLUMNS = {
    "nu": ("varchar(40)", "text", NUMERALS),
    "ud": ("decimal(20,0) unsigned", "decimal", ["0", "3", "18446744073709551615", "99999999999999999999"]),
    "xd": ("decimal(65,0)", "widest", ["1", "-3", "9" * 65, "-1" + "0" * 40]),
    "xr": ("double", "real", ["0.5e0", "-0.5e0", "2.5e0", "9223372036854775808e0", "18446744073709551616e0",
                              "1e-300", "123456789.123456789e0", "-1e70", "3.5e38"]),
}
SOURCES = ["{int}", "{decimal}", "{wide}", "{real}", "{text}"]


def casts(*targets):
    return [f"cast({source} as {target})" for source in SOURCES for target in targets]


FUNCTIONS = {
    "int": [f"{{int}} {sign} {{int}}" for sign in ["+", "-", "*", "div", "%", "&", "|", "^", "<<", ">>"]]
    + ["-{int}", "abs({int})", "~{int}", "{decimal} div {decimal}", "{real} div {int}"]
    + casts("signed", "unsigned"),
    "decimal": [f"{{decimal}} {sign} {{decimal}}" for sign in "+-*/%"]
    + ["{decimal} - {int}", "{int} / {int}", "-{decimal}", "abs({decimal})"]
    + casts("decimal(6,1)", "decimal(20,9)", "decimal"),
    # Not nested: near 81 digits, TiDB drops more of a fraction than Kiva, by how it stores zeros.
    "unnested": [f"{{wide}} {sign} {right}" for sign in ["+", "-", "*", "/", "%", "div"] for right in ["wd", "de"]]
    + ["{widest} + ud", "{widest} % de", "{widest} * {widest}", "cast({widest} as decimal(65,30))"]
    + casts("decimal(65,30)"),
    "real": [f"{{real}} {sign} {{real}}" for sign in "+-*/%"]
    + ["{real} - {int}", "{real} * {decimal}", "{text} + {real}", "-{real}", "abs({real})"]
    + casts("double", "float"),
    "text": casts("char", "char(2)", "binary(4)"),
}
