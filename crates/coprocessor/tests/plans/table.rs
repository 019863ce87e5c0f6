//! Snapshot in memory.

use std::collections::BTreeMap;

use bytes::Bytes;
use kiva_base::Order;
use kiva_coprocessor::{Result, ScanPage, ScanRequest, Snapshot};

#[derive(Clone, Default)]
pub(crate) struct Table(pub(crate) BTreeMap<Bytes, Bytes>);

impl Snapshot for Table {
    fn get(&self, key: &Bytes) -> Result<Option<Bytes>> {
        Ok(self.0.get(key).cloned())
    }

    fn scan(&self, request: &ScanRequest) -> Result<ScanPage> {
        let from_start = self.0.range(request.range.start().clone()..);
        let inside = from_start.take_while(|(key, _)| request.range.contains(key));
        let mut pairs = Vec::from_iter(inside.map(|(key, value)| (key.clone(), value.clone())));
        if request.order == Order::Reverse {
            pairs.reverse();
        }
        let has_more = pairs.len() > request.limit;
        pairs.truncate(request.limit);
        Ok(ScanPage { pairs, has_more })
    }
}
