//! Pages of scans, bounded in pairs and in bytes.

use kiva_auth::Permission::Read;
use kiva_base::{KeyRange, Order};
use kiva_client::{KvPair, Snapshot, TxnReadError};
use kiva_proto::kivatxnpb::{ScanRequest, ScanResponse};
use prost::Message;

use super::{TxnService, encode_pairs, pair_size};
use crate::admission::CallOrigin;
use crate::error::TxnError;
use crate::limits::{FIRST_BATCH_PAIRS, PAGE_SIZE_MAX, REVERSE_BATCH_PAIRS_MAX};
use crate::rights;
use crate::wire::ValidScan;

/// Page while it is filled. Invariant: a full page has a pair, after which the next one begins.
struct PageBuilder {
    pairs: Vec<KvPair>,
    limit: usize,
    size: usize,
    is_full: bool,
}

impl TxnService {
    pub(crate) async fn scan(
        &self,
        origin: CallOrigin,
        request: ScanRequest,
    ) -> Result<ScanResponse, TxnError> {
        let size = request.encoded_len();
        let keyspace = self.keyspace(&request.keyspace).await?;
        let ValidScan { start_ts, range, limit, order } = ValidScan::decode(request)?;
        let caller = origin.caller.as_ref();
        rights::check(caller, &keyspace, "Txn.Scan", |rights| rights.range(Read, &range))?;
        let _memory = self.limits.reads.admit(&origin, size).await?;
        let snapshot = self.snapshot(&keyspace.client, start_ts).await?;
        let mut page = PageBuilder { pairs: Vec::new(), limit, size: 0, is_full: false };
        match order {
            Order::Forward => self.until_shutdown(page.fill(&snapshot, range)).await?,
            Order::Reverse => self.until_shutdown(page.fill_reverse(&snapshot, range)).await?,
        }
        let pairs = encode_pairs(page.pairs);
        // Nothing is below the empty key, but a range that ends there would be unbounded.
        let is_at_end = order == Order::Reverse && pairs.last().is_some_and(|it| it.key.is_empty());
        Ok(ScanResponse { start_ts: snapshot.version().0, pairs, more: page.is_full && !is_at_end })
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
            let limit = self.batch_limit().min(REVERSE_BATCH_PAIRS_MAX);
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
            Some(average) => PAGE_SIZE_MAX.saturating_sub(self.size) / average.max(1) + 1,
            None => FIRST_BATCH_PAIRS,
        };
        fitting.min(self.limit - self.pairs.len())
    }

    fn add(&mut self, pair: KvPair) {
        let size = self.size + pair_size(&pair);
        self.is_full |= size > PAGE_SIZE_MAX && !self.pairs.is_empty();
        if !self.is_full {
            self.size = size;
            self.pairs.push(pair);
            self.is_full = self.pairs.len() == self.limit || size >= PAGE_SIZE_MAX;
        }
    }
}
