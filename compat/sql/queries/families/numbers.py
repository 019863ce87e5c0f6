"""Arithmetic, and casts between numbers and strings."""

SOURCES = ["{int}", "{decimal}", "{real}", "{text}"]


def casts(*targets):
    return [f"cast({source} as {target})" for source in SOURCES for target in targets]


FUNCTIONS = {
    "int": [f"{{int}} {sign} {{int}}" for sign in ["+", "-", "*", "div", "%", "&", "|", "^", "<<", ">>"]]
    + ["-{int}", "abs({int})", "~{int}", "{decimal} div {decimal}", "{real} div {int}"]
    + casts("signed", "unsigned"),
    "decimal": [f"{{decimal}} {sign} {{decimal}}" for sign in "+-*/%"]
    + ["{decimal} - {int}", "{int} / {int}", "-{decimal}", "abs({decimal})"]
    + casts("decimal(6,1)", "decimal(65,30)", "decimal"),
    "real": [f"{{real}} {sign} {{real}}" for sign in "+-*/%"]
    + ["{real} - {int}", "{real} * {decimal}", "{text} + {real}", "-{real}", "abs({real})"]
    + casts("double", "float"),
    "text": casts("char", "char(2)", "binary(4)"),
}
