//! Delete of one or several raw keys.

use kiva_api::store::RawBatchDelete;
use kiva_base::api_version::{ApiVersion, KeyMode};
use kiva_engine::WriteBatch;
use kiva_txn::Outcome;

use super::family::family;
use super::latches;
use crate::command::{Command, KeyAccess, KeyVisitor, LatchKeys, RegionView, WriteCommand};
use crate::error::Error;
use crate::metrics::CommandKind;

impl Command for RawBatchDelete {
    type Reply = ();
    const MODE: KeyMode = KeyMode::Raw;

    fn kind(&self) -> CommandKind {
        if self.keys.len() == 1 { CommandKind::RawDelete } else { CommandKind::RawBatchDelete }
    }

    fn column_family(&self) -> &str {
        &self.cf
    }

    fn visit_keys(&self, check: KeyVisitor<'_>) -> Result<(), Error> {
        check(KeyAccess::Keys(&self.keys))
    }
}

impl WriteCommand for RawBatchDelete {
    fn latches(&self, api: ApiVersion) -> LatchKeys {
        latches(api, &self.keys)
    }

    fn frees_space(&self) -> bool {
        true
    }

    fn decide(&self, view: &RegionView<'_>) -> Result<Outcome<()>, Error> {
        let cf = family(view.api, &self.cf)?;
        let mut batch = WriteBatch::new();
        for key in &self.keys {
            let key = view.api.stored(KeyMode::Raw, key);
            view.delete_raw(&mut batch, cf, key.as_bytes())?;
        }
        Ok(Outcome { batch, reply: () })
    }
}
