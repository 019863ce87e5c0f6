//! Failure domains: the distance between the replicas of a region.
//!
//! Stores have labels, and the configuration lists the location labels from the outermost to the
//! innermost. Stores in the same location fail together:
//!
//! ```text
//!   zone=a ─┬─ host=1 ── store 1       a region on stores 1, 3 and 4 survives the loss of any
//!           └─ host=2 ── store 2       zone; one on 1, 2 and 3 does not survive that of zone a
//!   zone=b ─── host=3 ── store 3
//!   zone=c ─── host=4 ── store 4
//! ```

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use kiva_base::StoreId;

use crate::store::StoreView;

/// Locations of all stores. Clones share the data.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Locations {
    /// All labels per store.
    labels: Arc<BTreeMap<StoreId, Vec<(String, String)>>>,
    /// Names of the location labels, the outermost first.
    levels: Arc<[String]>,
    /// One store of each failure domain of the outermost level; `None` if that is unknown.
    domains: Option<Arc<[StoreId]>>,
}

/// Number of other peers at the same location per level, outermost first. Smaller is better.
pub type SharedLocations = Vec<usize>;

impl Locations {
    /// Determines the locations of these stores from the configured location labels.
    pub fn new<'a>(
        labels: &[String],
        stores: impl IntoIterator<Item = (&'a StoreId, &'a StoreView)>,
    ) -> Self {
        let all = BTreeMap::from_iter(stores.into_iter().map(|(id, it)| (*id, it.labels())));
        let domains = labels.first().map(|level| {
            let by_domain = all.iter().map(|(id, labels)| (value(labels, level), *id));
            BTreeMap::from_iter(by_domain).into_values().collect()
        });
        Self { labels: Arc::new(all), levels: labels.into(), domains }
    }

    /// Returns the locations of the same stores by other location labels.
    #[must_use]
    pub fn with_levels(&self, levels: Arc<[String]>) -> Self {
        let domains = self.domains.clone().filter(|_| levels.first() == self.levels.first());
        Self { labels: self.labels.clone(), levels, domains }
    }

    /// Returns the labels of a store.
    pub fn labels(&self, store: StoreId) -> &[(String, String)] {
        self.labels.get(&store).map_or(&[], Vec::as_slice)
    }

    /// Returns the value of a store's label; `None` if it is missing or empty.
    pub fn label(&self, store: StoreId, name: &str) -> Option<&str> {
        value(self.labels(store), name)
    }

    /// Returns one store of each failure domain of the outermost level, if they are known.
    pub fn outer_domains(&self) -> Option<&[StoreId]> {
        self.domains.as_deref()
    }

    /// Returns the names of the location labels, the outermost first.
    pub fn levels(&self) -> &[String] {
        &self.levels
    }

    /// Returns true if no location labels are configured.
    pub fn has_no_levels(&self) -> bool {
        self.levels.is_empty()
    }

    /// Counts the stores of `others` that share each location level with `store`. A missing label
    /// may have any value, so it counts as shared.
    pub fn shared_by(
        &self,
        store: StoreId,
        others: impl Iterator<Item = StoreId>,
    ) -> SharedLocations {
        let mut counts = vec![0; self.levels.len()];
        let Some(here) = self.labels.get(&store) else { return counts };
        for there in others.filter_map(|other| self.labels.get(&other)) {
            for count in &mut counts[..self.common_levels(here, there)] {
                *count += 1;
            }
        }
        counts
    }

    /// Returns the number of these stores in each failure domain of a level, the largest first. A
    /// store with a missing label counts for the largest domain that it may be in.
    pub fn domain_sizes(&self, level: usize, stores: &[StoreId]) -> Vec<usize> {
        let mut stores = Vec::from_iter(stores.iter().map(|store| self.labels(*store)));
        // The stores with known locations found the domains.
        stores.sort_by_key(|labels| {
            self.levels[..=level].iter().filter(|name| value(labels, name).is_none()).count()
        });
        let mut domains: Vec<(&[(String, String)], usize)> = Vec::new();
        for here in stores {
            match domains.iter_mut().find(|(there, _)| self.common_levels(here, there) > level) {
                Some((_, size)) => *size += 1,
                None => domains.push((here, 1)),
            }
            domains.sort_by_key(|(_, size)| Reverse(*size));
        }
        domains.into_iter().map(|(_, size)| size).collect()
    }

    /// Returns the number of levels, from the outermost, at which two stores may be together.
    fn common_levels(&self, here: &[(String, String)], there: &[(String, String)]) -> usize {
        let may_share = |level: &&String| {
            value(here, level).zip(value(there, level)).is_none_or(|(one, two)| one == two)
        };
        self.levels.iter().take_while(may_share).count()
    }
}

/// Returns the value of a label; `None` if it is missing or empty.
fn value<'a>(labels: &'a [(String, String)], name: &str) -> Option<&'a str> {
    let (_, value) = labels.iter().find(|(other, _)| other == name)?;
    Some(value.as_str()).filter(|value| !value.is_empty())
}
