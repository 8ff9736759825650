//! Refuses a list of PD addresses that belong to different clusters.
//!
//! A client uses the member that responds first, so such a list would send it to either cluster at random. A member
//! that responds more than [`STRAGGLER_WAIT`] after another one is not checked.

use crate::error::{Error, Result};
use crate::runtime::{CallError, Runtime};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use std::time::Duration;
use yadkv_proto::api::PdResponse;
use yadkv_proto::pdpb::{GetMembersRequest, GetMembersResponse};

/// The timeout of `GetMembers`, which members serve from memory.
pub(super) const MEMBERS_TIMEOUT: Duration = Duration::from_secs(1);
/// The longest time by which a hung member delays a connection.
const STRAGGLER_WAIT: Duration = Duration::from_millis(500);

/// An address and its response.
type Answer = (String, std::result::Result<GetMembersResponse, CallError>);

/// Returns the cluster that a member has named. A new member has none until it has heard from a leader.
fn cluster_of((_, response): &Answer) -> Option<u64> {
    let header = response.as_ref().ok()?.header.as_ref()?;
    Some(header.cluster_id).filter(|id| *id != 0)
}

/// Asks every address for its cluster, which needs neither a grant nor a quorum.
pub(crate) async fn ask_members(
    runtime: &dyn Runtime,
    addresses: &[String],
) -> Result<Vec<Answer>> {
    let ask = |address: &String| {
        let asked = runtime.pd(
            address,
            GetMembersRequest::default().into(),
            MEMBERS_TIMEOUT,
        );
        let address = address.clone();
        async move {
            let response = asked.await.and_then(|response| match response {
                PdResponse::GetMembers(response) => Ok(response),
                other => Err(CallError::NotServed(other.name().into())),
            });
            (address, response)
        }
    };
    let mut pending: FuturesUnordered<_> = addresses.iter().map(ask).collect();
    let mut answers: Vec<Answer> = Vec::new();
    while answers.last().and_then(cluster_of).is_none()
        && let Some(answer) = pending.next().await
    {
        answers.push(answer);
    }
    if !pending.is_empty() {
        let stragglers = pending.take_until(runtime.sleep(STRAGGLER_WAIT));
        answers.extend(stragglers.collect::<Vec<_>>().await);
    }
    answers.sort_by_key(|(address, _)| addresses.iter().position(|listed| listed == address));
    let mut members = answers
        .iter()
        .filter_map(|answer| Some((&answer.0, cluster_of(answer)?)));
    if let Some((first, ours)) = members.next()
        && let Some((other, theirs)) = members.find(|(_, cluster)| *cluster != ours)
    {
        return Err(Error::Options(format!(
            "{first} and {other} belong to different clusters, {ours} and {theirs}: list the PD members of only one"
        )));
    }
    Ok(answers)
}
