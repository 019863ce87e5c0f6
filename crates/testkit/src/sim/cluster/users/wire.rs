//! Check of a simulated request, in the encoding and by the table of a real store.

use kiva_api::wire::EncodedRequest;
use kiva_auth::UserRights;
use kiva_control::users::wire::NeedsPermission;
use kiva_proto::kvrpcpb::Context;
use kiva_proto::tikvpb::batch_commands_request::request::Cmd;

use crate::sim::cluster::message::RequestBody;

/// Encoded request, which a user's rights may allow.
pub(super) type RequestCheck = Box<dyn FnOnce(&UserRights) -> Result<(), String>>;

macro_rules! check_batched {
    ($($name:ident: $access:ident, $memory:ident $(, batch $variant:ident)?
        => $method:ident($request:ty) -> $response:ty;)*) => {
        fn check_batched(command: Cmd) -> RequestCheck {
            match command {
                $($(Cmd::$variant(request) => check(request),)?)*
                other => panic!("no client of the simulator sends {other:?}"),
            }
        }
    };
}

kiva_api::store_commands!(check_batched);

fn check(request: impl NeedsPermission + 'static) -> RequestCheck {
    Box::new(move |user| request.check(user))
}

/// Returns `None` for the requests of administrators, and those that only the simulator has.
pub(super) fn check_of(body: &RequestBody) -> Option<RequestCheck> {
    let context = Context::default();
    let encoded = match body {
        RequestBody::ClientCommand(command) => command.1.encode(context),
        RequestBody::Official(_, request) => request.encode(context),
        RequestBody::Extension(request) => EncodedRequest::Batched(request.encode(context)),
        RequestBody::Serializable(request) => return Some(check(request.clone().encode(context))),
        RequestBody::ScanChanges(request) => return Some(check(request.encode(context))),
        RequestBody::FindQuietRanges(request) => return Some(check(request.encode(0))),
        _ => return None,
    };
    Some(match encoded {
        EncodedRequest::Batched(command) => check_batched(command),
        EncodedRequest::RawGetTtl(request) => check(request),
        EncodedRequest::RawCompareAndSwap(request) => check(request),
        EncodedRequest::RawChecksum(request) => check(request),
    })
}
