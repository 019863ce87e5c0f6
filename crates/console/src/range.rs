//! Arguments for key ranges.

use bytes::Bytes;
use clap::Args;
use kiva_base::KeyRange;

use crate::encoding::Encoding;
use crate::exit::CliError;

/// Flags for a range of keys.
#[derive(Debug, Args)]
pub struct RangeArgs {
    /// First key [default: unbounded]
    start: Option<String>,
    /// End of the range, excluded [default: unbounded]
    end: Option<String>,
    /// All keys with this prefix
    #[arg(long, conflicts_with_all = ["start", "end"])]
    prefix: Option<String>,
}

impl RangeArgs {
    /// Returns the range.
    pub fn get(&self, encoding: Encoding) -> Result<KeyRange, CliError> {
        if let Some(prefix) = &self.prefix {
            return encoding.parse_prefix(prefix).map_err(CliError::usage);
        }
        let (start, end) = bounds(&self.start, &self.end, encoding)?;
        range(start, end)
    }

    /// Returns the range, and refuses an empty argument.
    pub fn explicit(&self, encoding: Encoding) -> Result<KeyRange, CliError> {
        refuse_empty("prefix", &self.prefix, encoding)?;
        refuse_empty("start", &self.start, encoding)?;
        refuse_empty("end", &self.end, encoding)?;
        self.get(encoding)
    }
}

/// Returns true for an argument that is given but empty, as from an unset shell variable.
fn is_empty(argument: &Option<String>, encoding: Encoding) -> bool {
    argument.as_ref().is_some_and(|it| encoding.parse(it).is_ok_and(|key| key.is_empty()))
}

/// Refuses an empty limit of a range, where more keys would give away or overwrite data.
pub fn refuse_empty(
    name: &str,
    argument: &Option<String>,
    encoding: Encoding,
) -> Result<(), CliError> {
    if is_empty(argument, encoding) {
        return Err(CliError::usage(format!("the {name} is empty and would not limit the keys"))
            .with_hint("check for an unset shell variable; for no limit, leave the argument out"));
    }
    Ok(())
}

/// Prints a note for each flag that is empty. It may be meant: scripts that cut the keys into
/// ranges begin and end with an empty bound.
pub fn note_empty(flags: &[(&str, &Option<String>)], encoding: Encoding) {
    for (flag, _) in flags.iter().filter(|(_, argument)| is_empty(argument, encoding)) {
        crate::output::note(&format!("{flag} is empty and does not limit the keys"));
    }
}

/// Returns the range of the flags `--prefix`, `--start` and `--end`, with a note for an empty one.
pub fn range_of_flags(
    prefix: &Option<String>,
    start: &Option<String>,
    end: &Option<String>,
    encoding: Encoding,
) -> Result<KeyRange, CliError> {
    note_empty(&[("--prefix", prefix), ("--start", start), ("--end", end)], encoding);
    RangeArgs { start: start.clone(), end: end.clone(), prefix: prefix.clone() }.get(encoding)
}

/// Parses the bounds of a range; a missing one is empty, which means unbounded.
pub fn bounds(
    start: &Option<String>,
    end: &Option<String>,
    encoding: Encoding,
) -> Result<(Bytes, Bytes), CliError> {
    let parse = |argument: &Option<String>| match argument {
        Some(argument) => encoding.parse(argument).map_err(CliError::usage),
        None => Ok(Bytes::new()),
    };
    Ok((parse(start)?, parse(end)?))
}

/// Returns the range `start..end`, or an error for reversed bounds.
pub fn range(start: Bytes, end: Bytes) -> Result<KeyRange, CliError> {
    KeyRange::new(start, end).ok_or_else(|| {
        CliError::usage("the range ends before it begins")
            .with_hint("put the lower key first; --reverse changes only the order of the result")
    })
}
