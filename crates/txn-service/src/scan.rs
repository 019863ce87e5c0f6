//! Pages of scans, bounded in pairs and in bytes.

use kiva_base::{KeyRange, Order, Timestamp};
use kiva_client::{Client, KvPair, Snapshot, TxnReadError};

use crate::error::TxnError;
use crate::knobs::{FIRST_BATCH_PAIRS, PAGE_SIZE_MAX, REVERSE_BATCH_PAIRS_MAX};
use crate::read::{ReadPairs, pair_size, snapshot};

/// Valid scan.
pub struct ValidScan {
    /// Timestamp to read at; `None` for a new one.
    pub start_ts: Option<Timestamp>,
    /// Keys to read.
    pub range: KeyRange,
    /// Most pairs of the page, at least one.
    pub limit: usize,
    /// Direction.
    pub order: Order,
}

/// Page while it is filled. Invariant: a full page has a pair, after which the next one begins.
struct PageBuilder {
    pairs: Vec<KvPair>,
    limit: usize,
    size: usize,
    is_full: bool,
}

impl ValidScan {
    /// Reads the first page.
    pub async fn execute(self, client: &Client) -> Result<ReadPairs, TxnError> {
        let Self { start_ts, range, limit, order } = self;
        let snapshot = snapshot(client, start_ts).await?;
        let mut page = PageBuilder { pairs: Vec::new(), limit, size: 0, is_full: false };
        match order {
            Order::Forward => page.fill(&snapshot, range).await?,
            Order::Reverse => page.fill_reverse(&snapshot, range).await?,
        }
        let pairs = page.pairs;
        // Nothing is below the empty key, but a range that ends there would be unbounded.
        let is_at_end =
            order == Order::Reverse && pairs.last().is_some_and(|it| it.key.0.is_empty());
        Ok(ReadPairs { start_ts: snapshot.version(), pairs, more: page.is_full && !is_at_end })
    }
}

impl PageBuilder {
    async fn fill(&mut self, snapshot: &Snapshot, mut rest: KeyRange) -> Result<(), TxnReadError> {
        while !self.is_full && !rest.is_empty() {
            for pair in snapshot.scan_next_page(&mut rest, self.batch_limit()).await? {
                self.add(pair);
            }
        }
        Ok(())
    }

    async fn fill_reverse(
        &mut self,
        snapshot: &Snapshot,
        mut rest: KeyRange,
    ) -> Result<(), TxnReadError> {
        while !self.is_full && !rest.is_empty() {
            let limit = REVERSE_BATCH_PAIRS_MAX.cap(self.batch_limit());
            let pairs = snapshot.scan_reverse(rest.clone(), limit).await?;
            let last = pairs.last().filter(|_| pairs.len() == limit);
            let parts = last.and_then(|last| rest.split_at(&last.key.0));
            rest = parts.map_or(KeyRange::EMPTY, |(below, _)| below);
            for pair in pairs {
                self.add(pair);
            }
        }
        Ok(())
    }

    /// Returns the number of pairs that probably fill the page.
    fn batch_limit(&self) -> usize {
        let fitting = match self.size.checked_div(self.pairs.len()) {
            Some(average) => PAGE_SIZE_MAX.get().saturating_sub(self.size) / average.max(1) + 1,
            None => FIRST_BATCH_PAIRS.cap(self.limit),
        };
        fitting.min(self.limit - self.pairs.len())
    }

    fn add(&mut self, pair: KvPair) {
        let size = self.size + pair_size(&pair);
        self.is_full |= PAGE_SIZE_MAX.is_exceeded(size) && !self.pairs.is_empty();
        if !self.is_full {
            self.size = size;
            self.pairs.push(pair);
            self.is_full = self.pairs.len() == self.limit || PAGE_SIZE_MAX.is_reached(size);
        }
    }
}
