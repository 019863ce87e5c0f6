//! Connection for these calls, and their errors.

use kiva_api::placement::StoreInfo;
use kiva_net::{ConnectionDeadlines, Dialer, root_cause};
use kiva_proto::kivapb::replicas_client::ReplicasClient;
use kiva_server_rpc::http;
use tonic::transport::Channel;
use tonic::{Code, Status};

use super::StoreCallError;
use crate::limits::COMPACTION_STEP_TIMEOUT;

pub(crate) async fn connect(
    dialer: &Dialer,
    store: &StoreInfo,
) -> Result<ReplicasClient<Channel>, StoreCallError> {
    let unanswered = |error| StoreCallError::Unanswered(root_cause(&error));
    let url = http::url(dialer.strip_https(&store.address));
    let endpoint = ConnectionDeadlines::CONTROL.endpoint(url).map_err(unanswered)?;
    let channel = dialer.connect(&endpoint.timeout(COMPACTION_STEP_TIMEOUT)).await;
    Ok(ReplicasClient::new(channel.map_err(unanswered)?))
}

pub(crate) fn call_error(status: Status) -> StoreCallError {
    let message = status.message().to_owned();
    match status.code() {
        Code::Unimplemented => StoreCallError::Unsupported,
        Code::Unavailable | Code::Cancelled | Code::DeadlineExceeded | Code::Unknown => {
            StoreCallError::Unanswered(message)
        }
        _ => StoreCallError::Refused(message),
    }
}
