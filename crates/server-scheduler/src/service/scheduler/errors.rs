//! Conversion of refusals to protobuf. Clients recognise some error types, and some texts.

use kiva_proto::pdpb::{self, ErrorType};
use kiva_scheduler::RequestError;
use kiva_scheduler::operator::InvalidOperator;
use kiva_scheduler::wire::WireError;

/// Error for the header of a response.
pub(crate) fn header_error(refusal: &RequestError) -> pdpb::Error {
    let kind = match refusal {
        RequestError::NotBootstrapped => ErrorType::NotBootstrapped,
        RequestError::AlreadyBootstrapped => ErrorType::AlreadyBootstrapped,
        RequestError::StoreTombstone(_) => ErrorType::StoreTombstone,
        RequestError::AddressTaken { .. }
        | RequestError::AddressOfNeededStore { .. }
        | RequestError::MemberNameTaken { .. } => ErrorType::DuplicatedEntry,
        RequestError::InvalidOperator(InvalidOperator::RegionNotFound(_)) => {
            ErrorType::RegionNotFound
        }
        RequestError::InvalidFirstRegion(_)
        | RequestError::IdNotAllocated { .. }
        | RequestError::TooFewStores { .. }
        | RequestError::NoReplacement { .. }
        | RequestError::StoreNeeded { .. }
        | RequestError::StoreReplaced(_)
        | RequestError::StoreNotSilent(_)
        | RequestError::MemberNotFound(_)
        | RequestError::OlderCopy(_)
        | RequestError::MemberRequired { .. }
        | RequestError::VoterDown { .. }
        | RequestError::MemberNotAdded(_)
        | RequestError::OtherClusterToken
        | RequestError::TimestampCount { .. }
        | RequestError::IdCount { .. }
        | RequestError::GcWorkerIsPermanent
        | RequestError::ServiceName { .. }
        | RequestError::BarrierBehindSafePoint { .. }
        | RequestError::FutureSafePoint { .. }
        | RequestError::DecreasingTxnSafePoint { .. }
        | RequestError::DecreasingSafePoint { .. }
        | RequestError::SafePointExceedsTxnSafePoint { .. }
        | RequestError::ExternalTimestamp { .. }
        | RequestError::TimestampTooFar { .. }
        | RequestError::Auth(_)
        | RequestError::KeyspaceWithoutGc(_)
        | RequestError::BarrierTtl(_)
        | RequestError::InvalidOperator(_)
        | RequestError::InvalidSplitReport
        | RequestError::InvalidKeyspace { .. }
        | RequestError::InvalidSetting(_)
        | RequestError::InvalidRule { .. }
        | RequestError::ChangeTooLarge { .. }
        | RequestError::UsersNotEnforced { .. }
        | RequestError::InvalidStoreSettings { .. }
        | RequestError::SharedAddress { .. }
        | RequestError::CannotStop { .. }
        | RequestError::Malformed(_) => ErrorType::InvalidValue,
        RequestError::TaskNotFound { .. }
        | RequestError::RuleNotFound(_)
        | RequestError::KeyspaceNotFound(_)
        | RequestError::NoSuchNodes(_)
        | RequestError::NoOperator(_) => ErrorType::EntryNotFound,
        // No error type is more specific than the text.
        RequestError::StoreNotFound(_)
        | RequestError::Disabled(_)
        | RequestError::BinaryTooOld { .. }
        | RequestError::MixedTicks { .. }
        | RequestError::NodesNotUpgraded { .. }
        | RequestError::Stale(_)
        | RequestError::TimestampsExhausted => ErrorType::Unknown,
    };
    pdpb::Error { r#type: kind as i32, message: refusal.to_string() }
}

/// Error for a range that known regions do not cover.
pub(crate) fn range_not_covered() -> pdpb::Error {
    pdpb::Error {
        r#type: ErrorType::RegionsNotContainAllKeyRange as i32,
        message: "no known region for some of the keys".to_owned(),
    }
}

/// Error for a missing required field.
pub(crate) fn missing(field: &'static str) -> WireError {
    WireError { field, reason: "is missing" }
}
