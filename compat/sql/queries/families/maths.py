"""Functions of mathematics."""


def approximate(pattern):
    """Hides the last digits, in which `libm` and Go may differ."""
    return f"round({pattern} * 1e6)"


FUNCTIONS = {
    "int": ["sign({any})"] + [f"{name}({{int}})" for name in ["ceil", "floor", "round"]],
    "decimal": [f"{name}({{decimal}})" for name in ["ceil", "floor", "round"]],
    "unnested": [f"{name}({{wide}})" for name in ["ceil", "floor", "round"]],
    "real": [
        *(f"{name}({{real}})" for name in "ceil floor round sqrt ln log2 log10 radians".split()),
        *(approximate(f"{name}({{real}})") for name in "sin cos asin acos atan".split()),
        *map(approximate, ["atan({real}, {real})", "exp({small})", "cot({small})"]),
        approximate("pow({small}, {small})"),
        "pow({real}, {int})",
        "log({real}, {real})",
        "log({decimal})",
        "sqrt({text})",
        "rand(bi)",
        "rand(ui)",
        # TiDB returns infinity where DEGREES overflows.
        "degrees({small})",
        "degrees({int})",
    ],
    "text": [
        "conv({digits}, {base}, {base})",
        "conv({text}, {base}, {base})",
        "conv(bi, {base}, ti)",
    ],
}
CONSTANTS = {"base": ["2", "8", "10", "-10", "16", "-16", "36", "-36", "1", "37"]}
COLUMNS = {
    "sm": ("double", "small", ["0", "1", "-1", "0.5", "-0.5", "2.5", "-3", "0.3", "3.14", "7"]),
    "dg": ("varchar(30)", "digits", [f"'{it}'" for it in [
        "", "0", "-0", "+7", "-17", " 6e ", "zZ", "+", "-x", "1-1", "é1", "9223372036854775808",
        "-9223372036854775809", "18446744073709551615", "18446744073709551616", "-ffffffffffffffff",
    ]]),
}
