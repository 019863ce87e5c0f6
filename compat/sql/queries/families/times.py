"""Functions of dates and times, and the casts from and to them.

A recording has no clock: `sysdate` is left out, and durations that become dates are subtracted.
"""


def quoted(values):
    return [f"'{value}'" for value in values.split("|")]


DATES = quoted(
    "0000-00-00|2026-00-00|2026-03-00|2026-00-15|2026-02-30|0000-01-01|0000-12-31|0001-01-01|"
    "1900-02-28|1969-12-31|2000-01-01|2000-02-29|2008-12-31|2021-01-03|2023-01-01|2024-01-31|"
    "2024-12-30|2026-03-29|2026-05-22|3001-01-19|9999-12-31")
DATETIMES = DATES[:8] + quoted(
    "1970-01-01 00:00:01|2026-03-29 01:59:59.999999|2026-03-29 02:30:00.5|2026-10-25 02:30:00|"
    "2026-03-08 02:15:00|2026-11-01 01:59:59.5|2026-12-31 23:59:59.5|2026-03-00 12:00:59.75|"
    "2038-01-19 03:14:08|3001-01-18 23:59:59.999999|9999-12-31 23:59:59.499999|"
    "2024-01-31 13:07:09.000001")
# Only one pass of an hour that is repeated: the built-in store returns the same for both.
TIMESTAMPS = quoted(
    "0000-00-00|1970-01-01 00:00:01|2026-03-29 01:00:00|2026-10-25 01:30:00|"
    "2026-11-01 08:30:00|2038-01-19 03:14:07")
DURATIONS = quoted(
    "0|-0.5|0.000001|23:59:59.999999|-838:59:59|838:59:58.5|-1:02:03.45|100:00:59.95")
DATE_TEXTS = quoted(
    "|0|2026|26012|260102|2601023|20260102|2601020304.5|260102030405.678|20261231235959.9999995|"
    "20260102.0304|2026-1-2| 70.1.2 |69^12@31T1.2.3.456|00-00-00|2026-00-00|2026-02-30|2026-13-01|"
    "2026-01-32|2026-01|2026-01-02 03|2026-01-02-03:04|2026-01-02 24:00:00|2026-01-02 03:60:00|"
    "2026-01-02 03:04:05.6 PM|2026-01-02 03:04:05 06|2026-01-02 03:04:05+08:00|"
    "2026-01-02T03:04:05.5Z|2026-01-02 03:04:05-1430|2026-03-29 02:30:00|9999-12-31 23:59:59.9|"
    "10000-01-01|0-1-1|yesterday|2024-01-31")
DURATION_TEXTS = quoted(
    "|1|-102|10203.45|1:2|1:2:3.9999995|2 3|-2 3:4:5|1 : 2|1:|1:60|838:59:59.1|839:00:00|35 0|"
    "1:2:3x|01:02:03 and more|2026-01-02|2026-01-02 03:04:05.678|260102030405|x")
DATE_NUMBERS = (
    "0 -1 59 60 100 101 10203 -10203 691231 700100 700101 991231 1000101 8385959 8390000 "
    "20240131 20260000 20260230 99991231 100000000 101000001 260102030405 691231235960 "
    "991231235959 20261231235959 99991231235959 100000101000000").split()
# Not zero: the built-in store then ignores the type of a cast, as it does for a `YEAR`.
DATE_FRACTIONS = DATE_NUMBERS[1:] + (
    "0.25 59.95 -59.95 20260102.9 260102030405.5 20261231235959.75 "
    "8385959.5 1782862200.9999995 32536771199.5").split()
COUNTS = ("0 1 -1 2 11 -13 59 70 365 366 839 2026 -2026 86400 639617 3652424 3652425 "
          "9999999999").split()
AMOUNTS = "0 1 -1 0.5 -1.5 1.10 2.000001 59.9999995 838.59 1234567.25".split()
AMOUNT_TEXTS = quoted(
    "|1| -2 |+3|1.5|1e2|2x|x|1-2|-1 2:3|1:2:3.4|1 2:3:4.000005|1.1234567|1 2 3 4 5 6")

CLOCK_UNITS = ("microsecond second minute hour second_microsecond minute_microsecond minute_second "
               "hour_microsecond hour_second hour_minute day_microsecond").split()
DATE_UNITS = "day week month quarter year".split()

COLUMNS = {
    "odd_date": ("date", "calendar", DATES),
    "odd_datetime": ("datetime(6)", "calendar", DATETIMES),
    "whole_datetime": ("datetime", "calendar", DATETIMES),
    "odd_timestamp": ("timestamp", "calendar", TIMESTAMPS),
    "fine_duration": ("time(6)", "duration", DURATIONS),
    "date_text": ("varchar(40)", "date_text", DATE_TEXTS),
    "duration_text": ("varchar(40)", "duration_text", DURATION_TEXTS),
    "date_int": ("bigint", "date_number", DATE_NUMBERS),
    "date_decimal": ("decimal(30,7)", "date_number", DATE_FRACTIONS),
    "date_real": ("double", "date_number", DATE_FRACTIONS),
    "count_int": ("bigint", "count", COUNTS),
    # TiDB refuses to add more than 3,650,000 days, also where the result is a date.
    "amount_int": ("int", "amount", [it for it in COUNTS[:-1] if it != "3652424"]),
    "amount_decimal": ("decimal(20,7)", "amount", AMOUNTS),
    "amount_real": ("double", "amount", AMOUNTS),
    "amount_text": ("varchar(20)", "amount", AMOUNT_TEXTS),
}
CONSTANTS = {
    "amount": ["1", "-3", "1.5", "2e0", "'1'", "'1 2'"],
    "unit": CLOCK_UNITS + DATE_UNITS + ["day_second", "day_minute", "day_hour", "year_month"],
    "clock_unit": CLOCK_UNITS,
    "day_unit": ["day", "week", "day_second", "day_minute", "day_hour"],
    "simple_unit": CLOCK_UNITS[:4] + DATE_UNITS,
    "shift": ["date_add", "date_sub"],
    "week_mode": [str(mode) for mode in range(-1, 9)] + ["null"],
    "layout": quoted("%Y-%m-%d|%y %c %e %D %j|%M %b %W %a %w|%U %u %V %v %X %x|%H %k %h %I %l %p|"
                     "%i %S %s %f|%T %r|%% %q ä%|0|"),
}

PARTS = ["year(?)", "month(?)", "dayofmonth(?)", "dayofweek(?)", "dayofyear(?)", "week(?)",
         "week(?, {week_mode})", "weekofyear(?)", "datediff(?, dt)",
         "timestampdiff({simple_unit}, ?, ts)"]
CLOCK_PARTS = ["hour(?)", "minute(?)", "second(?)", "microsecond(?)", "time_to_sec(?)"]
NAMES = ["date_format(?, {layout})", "monthname(?)"]
TO_TIME = ["date(?)", "cast(? as date)", "cast(? as datetime)", "cast(? as datetime(2))"]
TO_DURATION = ["cast(? as time)", "cast(? as time(1))", "cast(? as time(6))"]
TO_INT = ["cast(? as signed)", "cast(? as unsigned)"]
TO_DECIMAL = ["cast(? as decimal(20,2))", "cast(? as decimal(8))"]
TO_TEXT = ["cast(? as char)", "cast(? as char(7))"]
BOTH = ["{time}", "{duration}"]
ODD = ["{calendar}", "{date_text}", "{date_number}"]


def each(sources, patterns):
    """Returns the patterns with each source in the place of `?`."""
    return [pattern.replace("?", source) for source in sources for pattern in patterns]


FUNCTIONS = {
    "int": each(["{time}"], PARTS + ["cast(? as year)"]) + each(BOTH, CLOCK_PARTS + TO_INT),
    "decimal": ["unix_timestamp({time})"] + each(BOTH, TO_DECIMAL),
    "real": each(BOTH, ["cast(? as double)"]),
    "text": each(["{time}"], NAMES) + each(BOTH, TO_TEXT),
    # Columns only: the built-in store fails to shift a constant `NULL`.
    "time": each(["{time}"], TO_TIME)
    + each(["da", "dt", "ts"], ["{shift}(?, interval ti {unit})"]),
    "duration": each(BOTH, TO_DURATION) + ["{shift}(du, interval ti {clock_unit})"],
    # These are neither nested nor filters. For invalid values, the built-in store has other answers
    # in a filter than in a projection, and garbles the texts of warnings.
    "corner": each(ODD, PARTS + NAMES + TO_TIME + ["unix_timestamp(?)", "? < {calendar}"])
    + each(ODD + ["fine_duration", "{duration_text}"], CLOCK_PARTS + TO_DURATION)
    + each(["{calendar}", "fine_duration"], TO_INT + TO_DECIMAL + TO_TEXT + ["cast(? as double)"])
    + each(ODD, ["datediff(?, {calendar})", "timestampdiff({simple_unit}, ?, {calendar})",
                 "odd_timestamp in (?, {calendar})"])
    + each(ODD + ["date_int", "date_real", "date_decimal"],
           ["{shift}(?, interval {amount} {unit})"] * 5)
    + ["{shift}(fine_duration, interval {amount} {clock_unit})"] * 5
    + ["timestampdiff(second, cast(du as datetime(1)), "
       "{shift}(fine_duration, interval {amount} {day_unit}))"] * 5
    + each(["amount_int", "amount_decimal", "amount_real"],
           ["maketime({count}, {count}, ?)", "maketime(ui, 59, ?)"])
    + ["from_days({count})", "makedate({count}, {count})", "from_unixtime({count})",
       "from_unixtime({date_number})", "from_unixtime({date_number}, {layout})",
       "cast(ye as date) < {calendar}"],
}
