//! Settings of the statement, and its warnings.

use crate::Environment;
use crate::error::{Error, Result, code};
use crate::limits::WARNINGS_MAX;
use crate::regexp::RegexpCache;
use crate::time::SessionZone;
use crate::tipb::{DagRequest, SqlError};

const IGNORE_TRUNCATION: u64 = 1;
const TRUNCATION_AS_WARNING: u64 = 2;
const IN_INSERT: u64 = 8;
const IN_UPDATE_OR_DELETE: u64 = 16;
const OVERFLOW_AS_WARNING: u64 = 64;
const IGNORE_ZERO_IN_DATE: u64 = 128;
const DIVISION_BY_ZERO_AS_WARNING: u64 = 256;

/// State that all expressions of a request share.
pub(crate) struct Context {
    flags: u64,
    pub(crate) zone: SessionZone,
    /// Digits that a division adds to the fraction of a decimal.
    pub(crate) division_digits: u8,
    /// Unix time at the start of the request.
    pub(crate) now_micros: i64,
    /// Seed, and the count of random numbers so far.
    random_state: (u64, u64),
    pub(crate) regexps: RegexpCache,
    /// True while a selection evaluates its conditions.
    pub(crate) is_filtering: bool,
    pub(crate) warnings: Vec<SqlError>,
    pub(crate) warning_count: i64,
}

impl Context {
    pub(crate) fn new(plan: &DagRequest) -> Self {
        Self {
            flags: plan.flags,
            zone: SessionZone::new(&plan.time_zone_name, plan.time_zone_offset),
            division_digits: plan.div_precision_increment.unwrap_or(4).min(30) as u8,
            now_micros: 0,
            random_state: (0, 0),
            regexps: RegexpCache::default(),
            is_filtering: false,
            warnings: Vec::new(),
            warning_count: 0,
        }
    }

    /// Sets the time and the seed.
    pub(crate) fn with_environment(self, environment: Environment<'_>) -> Self {
        let now_micros = environment.clock.wall_ms().cast_signed().saturating_mul(1000);
        Self { now_micros, random_state: (environment.seed, 0), ..self }
    }

    /// Returns 64 random bits.
    pub(crate) fn random(&mut self) -> u64 {
        let (seed, count) = &mut self.random_state;
        *count += 1;
        let state = u128::from(*seed) << 64 | u128::from(*count);
        mur3::murmurhash3_x64_128(&state.to_le_bytes(), 0).0
    }

    /// Reports lost data. Fails unless the statement tolerates that.
    pub(crate) fn truncated(&mut self, code: i32, message: String) -> Result<()> {
        match self.flags & (IGNORE_TRUNCATION | TRUNCATION_AS_WARNING) {
            0 => return Err(Error::Sql { code, message }),
            TRUNCATION_AS_WARNING => self.warn(code, message),
            _ => {}
        }
        Ok(())
    }

    /// Reports a text that is not entirely a value of the named type.
    pub(crate) fn incorrect(&mut self, name: &str, text: &[u8]) -> Result<()> {
        self.truncated(code::TRUNCATED_WRONG_VALUE, Error::truncated(name, text).to_string())
    }

    /// Reports a value that a cast has clamped. Fails unless the statement tolerates that.
    pub(crate) fn overflowed(&mut self, error: Error) -> Result<()> {
        match error {
            Error::Sql { code, message } if self.flags & OVERFLOW_AS_WARNING != 0 => {
                self.warn(code, message);
                Ok(())
            }
            Error::Sql { .. } if self.flags & IGNORE_TRUNCATION != 0 => Ok(()),
            other => Err(other),
        }
    }

    /// Returns true if the month or the day of a date may be zero.
    pub(crate) fn allows_incomplete_dates(&self) -> bool {
        self.flags & IGNORE_ZERO_IN_DATE != 0
    }

    /// Like [`Self::overflowed`], but the warning is that of [`Self::incorrect`].
    pub(crate) fn clamped(&mut self, error: Error, name: &str, text: &[u8]) -> Result<()> {
        self.incorrect(name, text).map_err(|_| error)
    }

    /// Returns true in an `INSERT`, where a negative number does not wrap to an unsigned one.
    pub(crate) fn is_insert(&self) -> bool {
        self.flags & IN_INSERT != 0
    }

    /// Reports a division by zero, and returns its result. A strict write fails instead.
    pub(crate) fn divided_by_zero<T>(&mut self) -> Result<Option<T>> {
        let code = code::DIVISION_BY_ZERO;
        let message = "Division by 0".to_owned();
        let writes = self.flags & (IN_INSERT | IN_UPDATE_OR_DELETE) != 0;
        if writes && self.flags & DIVISION_BY_ZERO_AS_WARNING == 0 {
            return Err(Error::Sql { code, message });
        }
        self.warn(code, message);
        Ok(None)
    }

    /// Withdraws all but the first warnings.
    pub(crate) fn keep_warnings(&mut self, count: i64) {
        self.warning_count = count;
        self.warnings.truncate(count as usize);
    }

    pub(crate) fn warn(&mut self, code: i32, msg: String) {
        self.warning_count += 1;
        if self.warnings.len() < WARNINGS_MAX {
            self.warnings.push(SqlError { code, msg });
        }
    }
}
