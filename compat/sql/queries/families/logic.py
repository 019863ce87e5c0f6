"""Comparisons, logic and control flow."""

TYPES = ["int", "decimal", "real", "text", "time", "duration"]
TESTS = [f"{{own}} {sign} {{own}}" for sign in ["<", "<=", ">", ">=", "=", "<>", "<=>"]]
TESTS += ["{own} is null", "{own} in ({own}, {own}, {own})"]
CHOICES = ["if({condition}, {own}, {own})", "ifnull({own}, {own})", "coalesce({own}, {own}, {own})",
           "case when {condition} then {own} when {condition} then {own} end"]
TRUTHS = ["not {own}", "{own} is true", "{own} is false", "{own} and {condition}"]


def typed(patterns, *kinds):
    """Returns the patterns for each of the types."""
    return [pattern.replace("{own}", f"{{{kind}}}") for kind in kinds for pattern in patterns]


FUNCTIONS = {kind: typed(CHOICES, kind) for kind in TYPES}
# TiDB's COALESCE leaves a date or a timestamp as it is, also where the result is a DATETIME.
FUNCTIONS["time"] = [it.replace("{time}", "cast({time} as datetime(3))") if "coalesce" in it else it
                     for it in FUNCTIONS["time"]]
FUNCTIONS["int"] += ["{condition}"]
FUNCTIONS["condition"] = typed(TESTS, *TYPES) + typed(TRUTHS, "int", "decimal", "real", "text")
FUNCTIONS["condition"] += [f"{{condition}} {word} {{condition}}" for word in ["and", "or", "xor"]] * 4
