//! Check of a caller's request against the permissions that it [needs](NeedsPermission).

use kiva_control::users::wire::NeedsPermission;
use kiva_server_rpc::access::Caller;

/// Checks the request of a caller, and returns the reason of a refusal. Without a caller, TLS is
/// off or the sender is a node.
pub(super) fn check<R: NeedsPermission>(
    caller: Option<&Caller>,
    request: &R,
) -> Result<(), String> {
    let Some(caller) = caller else { return Ok(()) };
    caller.authorize(R::NAME, |user| request.check(user)).map_err(|it| it.to_string())?;
    if R::IS_RECORDED {
        caller.record(R::NAME);
    }
    Ok(())
}
