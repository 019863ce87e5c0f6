//! Scans that print each page as it arrives.
//!
//! No page reaches beyond `--limit`. A stream would read ahead, and so widen what a serializable
//! transaction conflicts with.

use bytes::Bytes;
use kiva_base::{Key, KeyRange, successor};
use kiva_client::limits::SCAN_PAGE;
use kiva_client::{KvPair, LockWait, Snapshot, Transaction};
use kiva_console::encoding::EncodingArgs;
use kiva_console::exit::CliError;
use kiva_console::output::Output;

use crate::ctl::scan::{self, ScanArgs, Style};

/// Origin of the pairs of a scan.
pub(super) enum ScanSource<'a> {
    Snapshot(&'a Snapshot),
    Transaction(&'a Transaction),
    /// Transaction that locks the keys; forward only.
    ForUpdate(&'a mut Transaction, LockWait),
}

impl ScanSource<'_> {
    /// Returns the next `limit` pairs, or fewer at the end of the range.
    async fn page(
        &mut self,
        range: KeyRange,
        limit: usize,
        args: &ScanArgs,
    ) -> Result<Vec<KvPair>, CliError> {
        Ok(match self {
            Self::Snapshot(snapshot) if args.reverse => snapshot.scan_reverse(range, limit).await?,
            Self::Snapshot(snapshot) if args.keys_only => {
                let keys = snapshot.scan_keys(range, limit).await?;
                keys.into_iter().map(|key| KvPair { key, value: Bytes::new() }).collect()
            }
            Self::Snapshot(snapshot) => snapshot.scan(range, limit).await?,
            Self::Transaction(txn) if args.reverse => txn.scan_reverse(range, limit).await?,
            Self::Transaction(txn) => txn.scan(range, limit).await?,
            Self::ForUpdate(txn, wait) => {
                let locked = txn.scan_for_update(range, limit, *wait).await;
                locked.map_err(super::contention_failure)?
            }
        })
    }
}

/// Prints the pairs of `range`, up to the limit.
pub(super) async fn show(
    mut source: ScanSource<'_>,
    range: KeyRange,
    args: &ScanArgs,
    flags: &EncodingArgs,
    out: &mut Output,
) -> Result<(), CliError> {
    let style = Style::new(flags, &args.plain);
    let mut rest = Some(range);
    let mut shown = 0;
    while let Some(range) = rest.filter(|_| shown < args.limit && !out.has_failed()) {
        let wanted = (args.limit - shown).min(SCAN_PAGE as usize);
        let pairs = source.page(range.clone(), wanted, args).await?;
        shown += pairs.len();
        let last = pairs.last().filter(|_| pairs.len() == wanted);
        rest = last.and_then(|last| {
            if args.reverse { before(&range, &last.key) } else { after(&range, &last.key) }
        });
        if args.keys_only {
            scan::show_keys(&Vec::from_iter(pairs.into_iter().map(|pair| pair.key)), style, out)?;
        } else {
            scan::show_pairs(&pairs, style, out)?;
        }
        out.flush()?;
    }
    args.note_limit(shown);
    Ok(())
}

fn after(range: &KeyRange, key: &Key) -> Option<KeyRange> {
    KeyRange::new(successor(key.as_bytes()), range.end().clone())
}

fn before(range: &KeyRange, key: &Key) -> Option<KeyRange> {
    // As an end, the empty key would mean "unbounded".
    KeyRange::new(range.start().clone(), key.0.clone()).filter(|_| !key.0.is_empty())
}
