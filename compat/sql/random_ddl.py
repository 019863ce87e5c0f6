"""Random schema changes between writes, each valid after those before it."""

import itertools
import random
from collections.abc import Iterator
from dataclasses import dataclass, field


@dataclass
class Table:
    """Columns besides the primary key, and the column of each index."""

    columns: list[str] = field(default_factory=lambda: ["v"])
    indexes: dict[str, str] = field(default_factory=dict)


def statements(seed: int) -> Iterator[str]:
    """Yields a schema change with some writes at a time, for an empty current database."""
    dice = random.Random(seed)
    tables: dict[str, Table] = {}
    for step in itertools.count():
        name, change = schema_change(dice, tables, f"n{step}")
        column = dice.choice(tables[name].columns)
        rows = ",".join(f"({dice.randrange(5000)},{dice.randrange(100)})" for _ in range(300))
        yield f"""{change};
            REPLACE INTO {name} (id, {column}) VALUES {rows};
            UPDATE {name} SET {column} = {step} WHERE id % 7 = {dice.randrange(7)};
            DELETE FROM {name} WHERE id % 11 = {dice.randrange(11)};"""


def schema_change(dice: random.Random, tables: dict[str, Table], new: str) -> tuple[str, str]:
    """Updates `tables`. Returns a table to write to afterwards, and the statement."""
    if len(tables) < 3:
        tables[new] = Table()
        partitions = dice.choice(["", "PARTITION BY HASH (id) PARTITIONS 3"])
        return new, f"CREATE TABLE {new} (id INT PRIMARY KEY, v INT) {partitions}"
    name, table = dice.choice(list(tables.items()))
    column, alter = dice.choice(table.columns), f"ALTER TABLE {name}"
    match dice.randrange(12):
        case 0:
            del tables[name]
            return next(iter(tables)), f"DROP TABLE {name}"
        case 1:
            return name, f"TRUNCATE TABLE {name}"
        case 2:
            tables[new] = tables.pop(name)
            return new, f"RENAME TABLE {name} TO {new}"
        case 3 | 4:
            table.columns.append(new)
            return name, f"{alter} ADD COLUMN {new} INT DEFAULT 7"
        case 5 | 6 if column != "v" and column not in table.indexes.values():
            table.columns.remove(column)
            return name, f"{alter} DROP COLUMN {column}"
        case 7 | 8 if table.indexes:
            return name, f"{alter} DROP INDEX {table.indexes.popitem()[0]}"
    table.indexes[new] = column
    return name, f"{alter} ADD {dice.choice(['', 'UNIQUE'])} INDEX {new} ({column}, id)"
