//! Rewrites the responses that client-go would misread.
//!
//! client-go reports a commit as undetermined only after a transport error. It retries a region
//! error, and if it then runs out of time it reports a certain failure, although the next leader
//! may have completed the commit. It also ignores the error field of several responses, and would
//! take an error for an empty result.
//!
//! Other clients get the ordinary responses.

use tonic::Status;
use yadkv_proto::api::{StoreRequest, StoreResponse};
use yadkv_proto::kvrpcpb::{KeyError, KvPair};
use yadkv_storage_core::request::describe;
use yadkv_storage_core::request::region_error;
use yadkv_storage_core::request::responder::Kind;

/// The kind of a request that came from client-go.
#[derive(Clone, Copy)]
pub(super) struct FromClientGo(Option<Kind>);

impl FromClientGo {
    /// client-go sets `max_execution_duration_ms` in every request. The SDK and the Rust client
    /// never do.
    pub(super) fn of(request: &StoreRequest) -> Self {
        let from_go =
            describe(request).filter(|(_, context)| context.max_execution_duration_ms != 0);
        Self(from_go.map(|(kind, _)| kind))
    }

    /// Returns the response to send, or the status with which the call must fail.
    pub(super) fn adapt(self, response: StoreResponse) -> Result<StoreResponse, Status> {
        let Some(kind) = self.0 else {
            return Ok(response);
        };
        if matches!(kind, Kind::KvCommit | Kind::KvPrewrite)
            && let Some(error) = response.region_error()
            && error.undetermined_result.is_some()
        {
            return Err(Status::unknown(error.message.clone()));
        }
        Ok(match ignored_error(&response) {
            Some(reason) => kind.rejected(region_error::non_retryable(reason.to_owned())),
            None => response,
        })
    }
}

/// Returns an error message from a field that client-go does not read.
fn ignored_error(response: &StoreResponse) -> Option<&str> {
    fn of_first(pairs: &[KvPair]) -> Option<&KeyError> {
        pairs.first()?.error.as_deref()
    }
    let error = match response {
        StoreResponse::RawChecksum(sum) => {
            return Some(sum.error.as_str()).filter(|reason| !reason.is_empty());
        }
        StoreResponse::RawScan(scan) => of_first(&scan.kvs),
        StoreResponse::RawBatchGet(get) => of_first(&get.pairs),
        StoreResponse::SplitRegion(split) => split.errors.first(),
        StoreResponse::KvCheckSecondaryLocks(check) => check.error.as_deref(),
        _ => None,
    };
    error.map(|error| error.abort.as_str())
}

#[cfg(test)]
mod tests {
    use super::*;
    use yadkv_proto::kvrpcpb::{CommitRequest, Context};
    use yadkv_proto::ts::Ts;

    #[test]
    fn only_client_go_gets_a_transport_error_and_only_for_an_unknown_outcome() {
        let commit = |max_execution_duration_ms| {
            let context = Context {
                max_execution_duration_ms,
                ..Context::default()
            };
            FromClientGo::of(&StoreRequest::KvCommit(CommitRequest {
                context: Some(Box::new(context)),
                ..Default::default()
            }))
        };
        let (go, other) = (commit(20_000), commit(0));
        for unknown in [
            region_error::outcome_unknown(),
            region_error::txn_status_collected(Ts(1), Ts(2)),
        ] {
            let response = Kind::KvCommit.rejected(unknown);
            assert!(go.adapt(response.clone()).is_err());
            assert_eq!(other.adapt(response.clone()).ok(), Some(response));
        }
        let not_proposed = Kind::KvCommit.rejected(region_error::stale_command());
        assert_eq!(go.adapt(not_proposed.clone()).ok(), Some(not_proposed));
    }

    #[test]
    fn error_that_client_go_would_ignore_becomes_a_region_error() {
        for kind in [
            Kind::RawScan,
            Kind::RawBatchGet,
            Kind::RawChecksum,
            Kind::SplitRegion,
            Kind::KvCheckSecondaryLocks,
        ] {
            let invalid = kind.invalid("the reason".into());
            let mut adapted = FromClientGo(Some(kind)).adapt(invalid).expect("a response");
            let error = adapted.take_region_error().expect("a region error");
            assert!(error.raft_entry_too_large.is_some(), "{kind:?}");
            assert_eq!(error.message, "the reason");
        }
    }
}
