//! Put of one or several raw values.

use kiva_api::store::{PutPair, RawBatchPut};
use kiva_base::api_version::{ApiVersion, KeyMode};
use kiva_engine::WriteBatch;
use kiva_txn::Outcome;

use super::family::family;
use super::value::RawValue;
use super::{check_ttl, latches};
use crate::command::{Command, KeyAccess, KeyVisitor, LatchKeys, RegionView, WriteCommand};
use crate::error::{Error, Refusal};
use crate::limits::check_value;
use crate::metrics::CommandKind;

impl Command for RawBatchPut {
    type Reply = ();
    const MODE: KeyMode = KeyMode::Raw;

    fn kind(&self) -> CommandKind {
        if self.pairs.len() == 1 { CommandKind::RawPut } else { CommandKind::RawBatchPut }
    }

    fn column_family(&self) -> &str {
        &self.cf
    }

    fn visit_keys(&self, check: KeyVisitor<'_>) -> Result<(), Error> {
        self.pairs.iter().try_for_each(|pair| check(KeyAccess::Key(&pair.key)))
    }

    fn check(&self, api: ApiVersion) -> Result<(), Refusal> {
        self.pairs.iter().try_for_each(|pair| {
            check_value(&pair.value)?;
            check_ttl(api, pair.ttl_s)
        })
    }
}

impl WriteCommand for RawBatchPut {
    fn latches(&self, api: ApiVersion) -> LatchKeys {
        latches(api, self.pairs.iter().map(|pair| &pair.key))
    }

    fn size(&self) -> usize {
        self.pairs.iter().map(|pair| pair.key.as_bytes().len() + pair.value.len()).sum()
    }

    fn decide(&self, view: &RegionView<'_>) -> Result<Outcome<()>, Error> {
        let cf = family(view.api, &self.cf)?;
        let mut batch = WriteBatch::new();
        for PutPair { key, value, ttl_s } in &self.pairs {
            let record = RawValue::new(value.clone(), *ttl_s, view.now_s).encode(view.api);
            let key = view.api.stored(KeyMode::Raw, key);
            view.put_raw(&mut batch, cf, key.as_bytes(), &record)?;
        }
        Ok(Outcome { batch, reply: () })
    }
}
