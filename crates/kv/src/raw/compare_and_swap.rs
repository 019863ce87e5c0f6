//! Compare-and-swap of a raw value.

use bytes::Bytes;
use kiva_api::store::{RawCompareAndSwap, SwapReply};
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

impl Command for RawCompareAndSwap {
    type Reply = SwapReply;
    const MODE: KeyMode = KeyMode::Raw;

    fn kind(&self) -> CommandKind {
        CommandKind::RawCompareAndSwap
    }

    fn column_family(&self) -> &str {
        &self.cf
    }

    fn visit_keys(&self, check: KeyVisitor<'_>) -> Result<(), Error> {
        check(KeyAccess::Key(&self.key))
    }

    fn check(&self, api: ApiVersion) -> Result<(), Refusal> {
        self.value.as_deref().map_or(Ok(()), check_value)?;
        check_ttl(api, self.ttl_s)
    }
}

impl WriteCommand for RawCompareAndSwap {
    fn latches(&self, api: ApiVersion) -> LatchKeys {
        latches(api, [&self.key])
    }

    fn size(&self) -> usize {
        let size = |value: &Option<Bytes>| value.as_ref().map_or(0, Bytes::len);
        self.key.as_bytes().len() + size(&self.expected) + size(&self.value)
    }

    fn frees_space(&self) -> bool {
        self.value.is_none()
    }

    fn decide(&self, view: &RegionView<'_>) -> Result<Outcome<SwapReply>, Error> {
        let cf = family(view.api, &self.cf)?;
        let previous = view.raw_value(cf, &self.key)?.map(|value| value.value);
        let succeeded = previous == self.expected;
        let mut batch = WriteBatch::new();
        if succeeded {
            let key = view.api.stored(KeyMode::Raw, &self.key);
            match &self.value {
                Some(value) => {
                    let record = RawValue::new(value.clone(), self.ttl_s, view.now_s);
                    let record = record.encode(view.api);
                    view.put_raw(&mut batch, cf, key.as_bytes(), &record)?;
                }
                None => view.delete_raw(&mut batch, cf, key.as_bytes())?,
            }
        }
        Ok(Outcome { batch, reply: SwapReply { succeeded, previous } })
    }
}
