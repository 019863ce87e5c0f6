"""Random expressions of a given type.

A module of `families` defines some of these dictionaries:

- `FUNCTIONS`: patterns by the type of their result. A type in braces stands for an expression.
- `CONSTANTS`: literals by type. A type with nothing but literals, such as a unit, is inserted
  without parentheses and is never `NULL`.
- `COLUMNS`: further columns, as in `schema`.

`{any}` stands for an expression of any type.
"""

import collections
import importlib
import pkgutil
import re

from . import families, schema

FAMILIES = [module.name for module in pkgutil.iter_modules(families.__path__)]


class Expressions:
    """Source of expressions with the functions of some families."""

    def __init__(self, random, names):
        self.random = random
        self.columns = dict(schema.COLUMNS)
        self.functions, self.constants = collections.defaultdict(list), collections.defaultdict(list)
        for kind, constants in schema.CONSTANTS.items():
            self.constants[kind] += constants
        for name in names or FAMILIES:
            family = vars(importlib.import_module(f"{families.__name__}.{name}"))
            self.columns.update(family.get("COLUMNS", {}))
            for kind, patterns in family.get("FUNCTIONS", {}).items():
                self.functions[kind] += patterns
            for kind, constants in family.get("CONSTANTS", {}).items():
                self.constants[kind] += constants
        self.names = collections.defaultdict(list)
        for name, (_, kind, _) in self.columns.items():
            self.names[kind].append(name)

    def fill(self, pattern, depth):
        """Replaces the types in a pattern by expressions that nest at most so deep."""
        return re.sub(r"\{([a-z_]+)\}", lambda found: self.of(found[1], depth), pattern)

    def of(self, kind, depth):
        pick, chance = self.random.choice, self.random.random
        if kind == "any":
            kind = pick(list(schema.CONSTANTS))
        functions, names, constants = (it.get(kind) for it in (self.functions, self.names, self.constants))
        if functions and depth > 0 and (chance() < 0.6 or not names):
            return f"({self.fill(pick(functions), depth - 1)})"
        if kind == "condition":
            return self.fill(pick(["({int} > 1)", "({decimal} < 2)", "({real} >= 1)", "ti"]), 0)
        if not names:
            return pick(constants) if constants else f"({self.fill(pick(functions), 0)})"
        return f"({pick(constants + ['null'])})" if constants and chance() < 0.25 else pick(names)
