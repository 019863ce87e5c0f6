//! Time zone of a session. An instant is a number of microseconds since 1970 began in UTC.

use std::cell::OnceCell;

use jiff::Timestamp;
use jiff::tz::{Offset, TimeZone};

use super::{DAY, SECOND, Time};
use crate::error::{Error, Result, code};

/// Time zone of the session. It is looked up at the first timestamp.
pub(crate) struct SessionZone {
    name: String,
    /// Seconds east of UTC, for a zone without a name.
    offset: i64,
    zone: OnceCell<Option<TimeZone>>,
}

impl SessionZone {
    pub(crate) fn new(name: &str, offset: i64) -> Self {
        Self { name: name.to_owned(), offset, zone: OnceCell::new() }
    }

    /// Converts a packed time from UTC. The zero timestamp is the same in all zones.
    pub(crate) fn to_local(&self, packed: i64) -> Result<i64> {
        self.convert(packed, |instant| Ok(instant + self.offset_at(instant)?))
    }

    /// Converts a packed time to UTC.
    pub(crate) fn to_utc(&self, packed: i64) -> Result<i64> {
        self.convert(packed, |local| self.resolve(local))
    }

    /// Returns the local time at an instant.
    pub(crate) fn time_at(&self, instant: i64) -> Result<Time> {
        let local = instant.saturating_add(self.offset_at(instant)?);
        Ok(Time::from_micros(local).unwrap_or_default())
    }

    /// Returns the instant of a local time; `None` if the calendar lacks it or the clocks skip it.
    pub(crate) fn instant(&self, time: Time) -> Result<Option<i64>> {
        let local = time.to_micros();
        let instant = self.resolve(local)?;
        Ok((time.exists() && instant + self.offset_at(instant)? == local).then_some(instant))
    }

    /// Like [`Self::instant`], but a skipped time is the instant at which the clocks changed.
    pub(crate) fn nearest_instant(&self, time: Time) -> Result<Option<i64>> {
        match self.instant(time)? {
            None if time.exists() => {
                let change = self.zone()?.following(timestamp(time.to_micros() - DAY)).next();
                Ok(change.map(|it| it.timestamp().as_microsecond()))
            }
            instant => Ok(instant),
        }
    }

    /// Returns the text of the warning about a time that the clocks skip.
    pub(crate) fn skipped(&self, time: Time) -> String {
        format!(
            "Timestamp is not valid, since it is in Daylight Saving Time transition '{}' for time \
             zone '{}'",
            time.fields_text(),
            self.name
        )
    }

    fn convert(&self, packed: i64, shift: impl Fn(i64) -> Result<i64>) -> Result<i64> {
        let time = Time::unpack(packed);
        if self.zone()? == &TimeZone::UTC || !time.exists() {
            return Ok(packed);
        }
        Ok(Time::from_micros(shift(time.to_micros())?).map_or(packed, Time::pack))
    }

    /// Returns the instant of a local time. Of an hour that is repeated, TiDB takes the first pass
    /// west of Greenwich and the second one east of it: it starts from the offset that applies
    /// when UTC shows the same time.
    fn resolve(&self, local: i64) -> Result<i64> {
        Ok(local - self.offset_at(local - self.offset_at(local)?)?)
    }

    fn offset_at(&self, instant: i64) -> Result<i64> {
        Ok(i64::from(self.zone()?.to_offset(timestamp(instant)).seconds()) * SECOND)
    }

    fn zone(&self) -> Result<&TimeZone> {
        let zone = self.zone.get_or_init(|| match self.name.as_str() {
            "" => Offset::from_seconds(self.offset.try_into().ok()?).ok().map(TimeZone::fixed),
            "UTC" => Some(TimeZone::UTC),
            "System" => Some(TimeZone::system()),
            name => TimeZone::get(name).ok(),
        });
        zone.as_ref().ok_or_else(|| Error::Sql {
            code: code::UNKNOWN_TIME_ZONE,
            message: format!("Unknown or incorrect time zone: '{}'", self.name),
        })
    }
}

/// Returns the second of an instant. The library's range ends a day before MySQL's.
fn timestamp(instant: i64) -> Timestamp {
    Timestamp::from_second(instant.div_euclid(SECOND)).unwrap_or(Timestamp::MAX)
}
