#!/usr/bin/env python3
"""Writes the tables of collation weights. README.md describes the inputs and the format."""

import re
import struct
import sys
from pathlib import Path

PAGE = 256
EXPANSION = 0x8000
HAN = 0xFFA00000


def write(name, entries, tail=b""):
    pages = sorted({point // PAGE for point in entries})
    numbers = {page: number for number, page in enumerate(pages, 1)}
    directory = [numbers.get(page, 0) for page in range(pages[-1] + 1)]
    cells = [entries.get(page * PAGE + low, 0) for page in pages for low in range(PAGE)]
    words = [len(directory), len(pages), *directory, *cells]
    Path(__file__).with_name(name).write_bytes(struct.pack(f">{len(words)}H", *words) + tail)


def primary_weights(allkeys, end):
    """Returns the primary weights of the single code points below `end`."""
    lines = re.findall(r"^([0-9A-F]+) *; (\S+)", Path(allkeys).read_text("latin-1"), re.MULTILINE)
    return {
        int(point, 16): [int(it, 16) for it in re.findall(r"\[.(\w{4})", elements) if it != "0000"]
        for point, elements in lines
        if int(point, 16) < end
    }


def write_uca(name, weights):
    entries, positions, tail = {}, {}, []
    for point, primaries in weights.items():
        primaries = tuple(primaries[:8])
        if len(primaries) == 1 and primaries[0] < EXPANSION:
            entries[point] = primaries[0]
            continue
        if primaries not in positions:
            positions[primaries] = len(tail)
            tail += [len(primaries), *primaries]
        entries[point] = EXPANSION + positions[primaries]
    write(name, entries, struct.pack(f">{len(tail)}H", *tail))


def write_gbk(source):
    array = Path(source).read_text().partition("uint16{")[2]
    weights = [int(it, 16) for it in re.findall(r"0x\w+", array)]
    write("gbk_chinese_ci.bin", {c: it for c, it in enumerate(weights) if it not in (0, ord("?"))})


def write_gb18030(source):
    ranks, runs, distance = {}, b"", None
    for point, (weight,) in enumerate(struct.iter_unpack("<I", Path(source).read_bytes())):
        if weight > HAN:
            ranks[point] = weight - HAN
        elif weight - point != distance:
            distance = weight - point
            runs += struct.pack(">II", point, weight)
    write("gb18030_chinese_ci.bin", ranks, runs)


if __name__ == "__main__":
    allkeys_4, allkeys_9, gbk, gb18030 = sys.argv[1:]
    # TiDB departs from the files: 4.0.0 lacks U+FDFA, and 9.0.0 ends with CJK Extension E.
    uca_4 = primary_weights(allkeys_4, 0x10000)
    del uca_4[0xFDFA]
    write_uca("uca_4.bin", uca_4)
    write_uca("uca_9.bin", primary_weights(allkeys_9, 0x2CEA1))
    write_gbk(gbk)
    write_gb18030(gb18030)
