//! Snapshots and iterators: views of the tree that are limited to one family.

use std::ops::Bound;
use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use kiva_base::KeyRange;

use super::merging_iter::MergingIter;
use super::super_version::{PairIter, TreeView};
use super::{Shared, error};
use crate::{Cf, EngineError, EngineSnapshot, Iter, Order};

/// Stored form of a key: prefixed by the family byte.
pub(super) fn stored_key(cf: Cf, key: &[u8]) -> Bytes {
    let mut stored = BytesMut::with_capacity(1 + key.len());
    stored.put_u8(cf.byte());
    stored.put_slice(key);
    stored.freeze()
}

/// Stored form of a range. Never unbounded, because another family may follow.
pub(super) fn bounds(cf: Cf, range: &KeyRange) -> (Bytes, Bytes) {
    let end = if range.end().is_empty() {
        Bytes::copy_from_slice(&[cf.byte() + 1])
    } else {
        stored_key(cf, range.end())
    };
    (stored_key(cf, range.start()), end)
}

pub(super) struct TreeSnapshot {
    view: TreeView,
    /// Also keeps the directory locked.
    shared: Arc<Shared>,
}

impl TreeSnapshot {
    pub(super) fn new(shared: &Arc<Shared>) -> Self {
        Self { view: shared.current.get(), shared: Arc::clone(shared) }
    }
}

impl EngineSnapshot for TreeSnapshot {
    fn may_contain(&self, cf: Cf) -> bool {
        self.shared.used_families.has(cf)
    }

    fn get(&self, cf: Cf, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        let key = stored_key(cf, key);
        self.view.get(&key).map_err(|error| {
            let here = (Bound::Included(&key[..]), Bound::Included(&key[..]));
            error::of_read(&self.shared.path, &self.shared.tree, here, error)
        })
    }

    fn iter(&self, cf: Cf, range: &KeyRange, order: Order) -> Box<dyn Iter> {
        let bounds = bounds(cf, range);
        let rest = match order {
            _ if range.is_empty() => Rest::Ended,
            Order::Forward => Rest::Forward(self.view.forward(&bounds)),
            Order::Reverse => {
                let range = (Bound::Included(&bounds.0[..]), Bound::Excluded(&bounds.1[..]));
                Rest::Reverse(self.view.range(range))
            }
        };
        let (_view, shared) = (self.view.clone(), Arc::clone(&self.shared));
        Box::new(TreeIter { rest, bounds, _view, shared })
    }
}

/// Iterator over stored keys. The library's iterator keeps its tables alive.
struct TreeIter {
    rest: Rest,
    bounds: (Bytes, Bytes),
    /// Dropped after `rest`, which therefore is not the last owner of a table.
    _view: TreeView,
    /// Also keeps the directory locked.
    shared: Arc<Shared>,
}

/// Pairs that an iterator has left.
enum Rest {
    Forward(MergingIter),
    Reverse(PairIter),
    Ended,
}

impl Iter for TreeIter {
    fn next(&mut self) -> Result<Option<(Bytes, Bytes)>, EngineError> {
        let pair = match &mut self.rest {
            Rest::Forward(rest) => rest.next(),
            Rest::Reverse(rest) => rest.next_back().transpose(),
            Rest::Ended => Ok(None),
        };
        match pair {
            Ok(Some((key, value))) => {
                let mut key = Bytes::from(key);
                key.advance(1);
                Ok(Some((key, value.into())))
            }
            Err(error) => {
                self.rest = Rest::Ended;
                let (start, end) = &self.bounds;
                let range = (Bound::Included(&start[..]), Bound::Excluded(&end[..]));
                let Shared { path, tree, .. } = &*self.shared;
                Err(error::of_read(path, tree, range, error))
            }
            Ok(None) => {
                self.rest = Rest::Ended;
                Ok(None)
            }
        }
    }
}
