"""Functions of strings, character sets and collations; regular expressions, hashes and UUIDs."""


def quoted(*texts):
    return ["'" + text.replace("\\", "\\\\").replace("\n", "\\n") + "'" for text in texts]


CHINESE = quoted("", " ", "a", "A ", "a\t", "ab", "é", "中文", "啊", "丂", "Ⅺ", "~", "[", "ａ")
WORLD = CHINESE + quoted(
    "É", "ß", "ss", "Æ", "ae", "a\u0301", "ς", "µ", "İ", "ǅ", "가", "😀", "😎", "€", "㈱", "\ufdfa",
)
# Each has two columns, such as `a_gbk` and `b_gbk`.
COLLATIONS = {
    "general": ("utf8mb4_general_ci", WORLD),
    "unicode": ("utf8mb4_unicode_ci", WORLD),
    "ai": ("utf8mb4_0900_ai_ci", WORLD),
    "gbk": ("gbk_bin", CHINESE),
    "gbk_ci": ("gbk_chinese_ci", CHINESE),
    "gb": ("gb18030_bin", WORLD),
    "gb_ci": ("gb18030_chinese_ci", WORLD),
}
# Without the empty pattern: in TiDB, the executor decides whether it fails before a NULL or not.
PATTERNS = quoted(
    "a", "^a", "b$", ".", "a*", "(a)(b*)", r"\d+", r"\w+", r"\W", r"\s", r"\bb", r"\B",
    "[[:alpha:]]+", "[^a]", "[]a-]", r"\p{Han}", r"\PL", "(?i)ä", "a|B|", "a{2}", "a{,2}",
    ".+?", r"\Q.\E", r"\x61", r"\142", "(?s)^.*$", "[[a]", "(?P<n>.)", "(", "a**", "[b-a]",
    r"\1", "(?=a)", "*", "a{1001}", r"\pX", "[a", "\\",
)
SUBJECTS = quoted("", "aab ab", "Äb 12\nb.", "a{,2}", "日本 ٣", "[]-", "B\n")
COUNTS = ["1", "2", "0", "-1", "3"]
UUIDS = quoted(
    "C232AB00-9414-11EC-B3C8-9F6BDECED846", "{1EC9414C-232A-6B00-B3C8-9F6BDECED846}",
    "017f22e279b07cc398c4dc0c0c07398f", "URN:uuid:919108f7-52d1-4320-9bac-f847db4148a8",
    "00000001-0000-1000-8000-000000000000", "ffffffff-ffff-7fff-bfff-ffffffffffff",
    "13814000-1dd2-11b2-8000-000000000000", "C232AB00-9414-11EC-B3C8+9F6BDECED846", "é",
)


def collated(*patterns):
    """Fills `A` and `B` with two columns of the same collation."""
    return [it.replace("A", f"a_{name}").replace("B", f"b_{name}")
            for name in COLLATIONS for it in patterns]


def each(pattern, words):
    """Fills `?` with each of the words."""
    return [pattern.replace("?", word) for word in words.split()]


FUNCTIONS = {
    "int": [
        *each("?({string})", "length char_length bit_length ascii crc32 uncompressed_length"),
        *each("field({?}, {?}, {?})", "int real text"),
        *collated("strcmp(A, B)", "field(A, B, 'a', '中文')"),
        "strcmp({text}, {text})",
        "uuid_version({uuid})",
        # In TiDB, REGEXP_INSTR of an empty text fails or not, depending on the executor.
        "regexp_instr(concat('b', {subject}), {pattern})",
        "regexp_instr(concat('b', {subject}), {pattern}, {count}, {occurrence})",
        "regexp_instr(concat('b', {subject}), {pattern}, 1, 1, {count}, {flags})",
    ],
    "decimal": ["uuid_timestamp({uuid})"],
    "text": [
        *each("?({string})", "upper lower ltrim rtrim reverse hex md5 sha1"),
        *each("?({string}, {int})", "right substring"),
        *each("cast({bytes} as char character set ?)", "utf8mb4 gbk gb18030 ascii latin1"),
        "substring({string}, {int}, {int})",
        "hex({int})",
        "sha2({string}, {bits})",
        "space(ti)",
        "elt({count}, vc, {text})",
        "replace({text}, {text}, {text})",
        "concat({text}, {any})",
        "concat({collated}, {bytes})",
        "concat_ws({text}, {text}, {any})",
        "regexp_substr({subject}, {pattern})",
        "regexp_substr({subject}, {pattern}, {count}, {occurrence}, {flags})",
        "regexp_replace({subject}, {pattern}, {replacement})",
        "regexp_replace({subject}, {pattern}, {replacement}, {count}, {occurrence}, {flags})",
    ],
    "condition": [
        *collated("A < B", "A = B", "A in ('a', 'É', '啊')"),
        *collated("A like B", "A like concat('%', B)", "A regexp 'é|^a'"),
        "{string} like {wildcards}",
        "{text} like {text} escape 'b'",
        "{subject} regexp {pattern}",
        "regexp_like({subject}, {pattern}, {flags})",
    ],
    # As a filter, TiDB checks the flags also where the subject is NULL.
    "unnested": ["regexp_like({subject}, {pattern}, 'x')"],
    "string": ["{text}", "{collated}"],
}
CONSTANTS = {
    "bits": ["0", "224", "256", "384", "512", "1"],
    "count": COUNTS,
    # Never NULL: in TiDB, the executor decides whether a wrong position fails first.
    "occurrence": COUNTS,
    "flags": quoted("", "i", "c", "ic", "ci", "m", "s"),
    "pattern": PATTERNS,
    "replacement": quoted("", "x", r"<\0>", "$0\\", r"\é"),
    "wildcards": quoted("%", "_", "__", "a%", "%b", "%a%b%", "_b%", r"b\%", "%中%", "a "),
}
COLUMNS = {
    f"{side}_{name}": (f"varchar(10) collate {collation}", "collated", texts)
    for name, (collation, texts) in COLLATIONS.items()
    for side in "ab"
} | {
    "su": ("varchar(20)", "subject", SUBJECTS),
    "pt": ("varchar(20)", "pattern", PATTERNS),
    "nc": ("int", "count", COUNTS),
    "uu": ("varchar(50)", "uuid", UUIDS),
    "bs": ("varbinary(10)", "bytes", ["''", "'a'"] + [f"x'{it}'" for it in [
        "D2BB", "E4B880", "80", "A2E3", "8130", "9439FC36", "FF7F0102030405", "AAA1", "F09F9880",
    ]]),
}
