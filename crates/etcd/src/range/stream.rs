//! Range requests with a response in parts, of which only one is in memory at a time.

use std::sync::Arc;

use futures_util::{Stream, stream};
use kiva_base::{KeyRange, successor};

use super::{is_in_key_order, is_plain, limit};
use crate::error::{EtcdError, EtcdResult};
use crate::keys::span;
use crate::limits::STREAM_PART_SIZE;
use crate::member::EtcdMember;
use crate::pb::{Caller, Operation, RangeRequest, RangeResponse, ResponseHeader};
use crate::validate::refuse_if;
use crate::view::MvccView;

/// Rest of a response.
struct RangeCursor {
    /// Request with its revision fixed.
    request: RangeRequest,
    header: Option<ResponseHeader>,
    rest: KeyRange,
    sent: usize,
}

impl EtcdMember {
    /// Reads a range in parts. As in etcd, a compaction of its revision ends it with an error, so
    /// that a slow client pins no data.
    pub async fn range_stream(
        self: Arc<Self>,
        caller: &Caller,
        request: RangeRequest,
    ) -> EtcdResult<impl Stream<Item = EtcdResult<RangeResponse>> + Send + use<>> {
        let view = self.view_for(caller, &Operation::RequestRange(request.clone())).await?;
        refuse_if(!is_in_key_order(&request), EtcdError::STREAM_ORDER)?;
        let whole = RangeRequest { keys_only: false, count_only: false, ..request.clone() };
        refuse_if(!is_plain(&whole), EtcdError::STREAM_FILTER)?;
        let cursor = RangeCursor {
            header: self.header(view.state.revision),
            rest: span(&request.key, &request.range_end),
            request: RangeRequest { revision: view.readable(request.revision)?, ..request },
            sent: 0,
        };
        Ok(stream::try_unfold(Some(cursor), move |cursor| {
            let member = self.clone();
            async move {
                let Some(cursor) = cursor else { return Ok(None) };
                let view = member.serializable_view().await?;
                member.blocking(move || cursor.next_part(&view)).await.map(Some)
            }
        }))
    }
}

impl RangeCursor {
    fn next_part(mut self, view: &MvccView) -> EtcdResult<(RangeResponse, Option<Self>)> {
        let RangeRequest { revision, count_only, keys_only, .. } = self.request;
        let mut kvs = view.page(&self.rest, revision, STREAM_PART_SIZE)?;
        let wanted = if count_only { 0 } else { limit(&self.request) - self.sent };
        kvs.truncate(wanted);
        for version in kvs.iter_mut().filter(|_| keys_only) {
            version.value.clear();
        }
        self.sent += kvs.len();
        if let Some(last) = kvs.last() {
            let rest = KeyRange::new(successor(&last.key), self.rest.end().clone());
            self.rest = rest.unwrap_or(KeyRange::EMPTY);
        }
        let is_at_limit = kvs.len() == wanted;
        if !is_at_limit && !view.page(&self.rest, revision, 0)?.is_empty() {
            return Ok((RangeResponse { kvs, ..Default::default() }, Some(self)));
        }
        let others = if is_at_limit { view.count(&self.rest, revision)? } else { 0 };
        let more = others > 0 && !count_only;
        let count = self.sent as i64 + others;
        Ok((RangeResponse { header: self.header, kvs, more, count }, None))
    }
}
