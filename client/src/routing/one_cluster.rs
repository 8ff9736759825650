//! Refuses a list of PD addresses that belong to different clusters, or to one of a yadkv that is too old.
//!
//! A client uses the member that responds first, so a mixed list would send it to either cluster at random. An old yadkv
//! would ignore fields that the client sends. A member that responds more than [`STRAGGLER_WAIT`] after another one is
//! not checked.

use crate::error::{Error, Result};
use crate::runtime::{CallError, Runtime};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use std::time::Duration;
use yadkv_proto::api::PdResponse;
use yadkv_proto::pdpb::{GetMembersRequest, GetMembersResponse};
use yadkv_proto::release::{self, OLDEST, UPGRADE_STEP};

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

/// Fails if a member runs a release of yadkv before the oldest. It gives its own version for all members.
fn check_release((address, response): &Answer) -> Result<()> {
    let mut members = response.iter().flat_map(|response| &response.members);
    match members.find_map(|member| release::outdated_pd(&member.binary_version)) {
        Some(version) => Err(Error::NotServed {
            call: "connect",
            reason: format!(
                "{address} runs release {version}, but the oldest that this client works with is {OLDEST}: {UPGRADE_STEP}"
            ),
        }),
        None => Ok(()),
    }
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
    answers.iter().try_for_each(check_release)?;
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
