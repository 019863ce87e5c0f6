//! Snapshot in memory.

use std::collections::BTreeMap;

use bytes::Bytes;
use kiva_base::{ManualClock, Order};
use kiva_coprocessor::{Environment, PairStream, Request, Response, Result, ScanRequest, Snapshot};

#[derive(Clone, Default)]
pub(crate) struct Table(pub(crate) BTreeMap<Bytes, Bytes>);

impl Snapshot for Table {
    fn get(&self, key: &Bytes) -> Result<Option<Bytes>> {
        Ok(self.0.get(key).cloned())
    }

    fn scan(&self, request: ScanRequest) -> Result<Box<dyn PairStream + '_>> {
        let from_start = self.0.range(request.range.start().clone()..);
        let inside = from_start.take_while(|(key, _)| request.range.contains(key));
        let mut pairs = Vec::from_iter(inside.map(|(key, value)| (key.clone(), value.clone())));
        if request.order == Order::Reverse {
            pairs.reverse();
        }
        Ok(Box::new(pairs.into_iter().peekable()))
    }
}

impl Table {
    pub(crate) fn execute(&self, request: &Request) -> Result<Response> {
        execute_on(self, request)
    }
}

pub(crate) fn execute_on(snapshot: &dyn Snapshot, request: &Request) -> Result<Response> {
    let clock = ManualClock::default();
    let environment = Environment { clock: &clock, seed: 1, result_size_max: 60 << 20 };
    kiva_coprocessor::execute(snapshot, request, environment)
}
