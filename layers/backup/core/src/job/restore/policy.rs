//! Restores the access policy, so that a cluster that replaces a lost one is no more open than that was.
//!
//! The [`Decision`] comes before any change. The policy is applied behind the fence in one entry of PD's log, and no row
//! is loaded until the servers have it.

use super::plan::Plan;
use super::select::{SavedPolicy, Selected};
use crate::error::{Error, Result};
use crate::job::claim::{Claim, listing};
use crate::job::metadata::cluster_metadata;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use yadkv_access::policy::has_own_grants;
use yadkv_proto::accesspb::change::Action;
use yadkv_proto::accesspb::{
    Change, ChangeAccessRequest, ChangeAccessResponse, GetAccessRequest, GetAccessResponse, Mode,
    Policy, RestorePolicy, Role,
};
use yadkv_proto::backuppb::{Phase, RestoreSpec};
use yadkv_proto::storagepb::V1Owner;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The polls after which the attempt fails, if a server that responds still lacks the policy.
const POLLS_MAX: u32 = 50;
/// The wait for a store that cannot be asked. It refreshes its policy twice in this time, if it is running.
const UNCONFIRMED_WAIT: Duration = Duration::from_secs(2);

/// What a restore does about the access policy.
pub(super) enum Decision {
    Leave,
    /// The cluster has grants. They may be those that an earlier attempt has restored, so the servers must have them.
    Wait,
    Restore {
        source: SavedPolicy,
        exempt_admins: Vec<String>,
        is_whole: bool,
    },
}

fn refusal(reason: &str) -> Error {
    Error::Refused(format!(
        "the backup has an access policy, but {reason}, or add --data-only to restore the data without it"
    ))
}

impl Decision {
    /// Fails if the restored data would be open to clients that the backup's policy refuses.
    pub(super) async fn make(
        claim: &Claim,
        spec: &RestoreSpec,
        selected: &Selected,
    ) -> Result<Self> {
        let job = claim.job();
        // A tenant restores only into a cluster that enforces its own grants.
        if spec.data_only || !job.principal.is_empty() {
            return Ok(Self::Leave);
        }
        let is_whole = spec
            .selection
            .as_ref()
            .is_none_or(|selection| selection.is_all());
        let is_same_cluster = selected.cluster_id == claim.client.cluster_id();
        let Some(source) = &selected.policy else {
            if is_whole || !is_same_cluster {
                claim.note("the backup has no access policy, so no grants, revocations or quotas are restored".into());
            }
            return Ok(Self::Leave);
        };
        let saved = &source.policy;
        // The cluster that has taken the backup has a later version of the same policy.
        if is_same_cluster || *saved == Policy::default() {
            return Ok(Self::Leave);
        }
        let Some(admin) = &job.admin else {
            return Err(refusal(
                "only an admin can restore that: use an admin's certificate",
            ));
        };
        let access = cluster_access(claim).await?;
        check_servers(&access, saved)?;
        let current = access.policy.unwrap_or_default();
        let loses_enforcement = saved.mode() == Mode::Enforce && current.mode() != Mode::Enforce;
        let mut exempt_admins = access.first_admins;
        exempt_admins.push(admin.principal.clone());
        let keeps_own_policy = has_own_grants(&current, &exempt_admins);
        // Enforcement after a restore of some keyspaces would lock out the clients of the others.
        if loses_enforcement && (keeps_own_policy || !is_whole) {
            return Err(refusal(
                "this cluster enforces none, and only a whole restore into a cluster without grants changes that: \
                 run `yadkv ctl access mode enforce` first",
            ));
        }
        if keeps_own_policy {
            if job.phase() == Phase::Starting {
                claim.note("the backup's access policy is not restored, because the cluster has grants of its own".into());
            }
            return Ok(Self::Wait);
        }
        if saved.revoked.contains(&admin.fingerprint) {
            return Err(refusal(
                "that revokes the caller's certificate: use another one",
            ));
        }
        if spec.dry_run {
            claim.note(format!(
                "would restore the access policy of backup {}, in mode {}",
                source.backup_id,
                mode_name(saved.mode().max(current.mode()))
            ));
        }
        Ok(Self::Restore {
            source: source.clone(),
            exempt_admins,
            is_whole,
        })
    }

    /// Carries the decision out, once the plan's keyspaces exist.
    pub(super) async fn apply(self, claim: &Claim, plan: &Plan) -> Result<()> {
        let (source, exempt_admins, is_whole) = match self {
            Self::Leave => return Ok(()),
            Self::Wait => return wait_for_servers(claim).await.map(drop),
            Self::Restore {
                source,
                exempt_admins,
                is_whole,
            } => (source, exempt_admins, is_whole),
        };
        let cluster = cluster_metadata(&claim.client)
            .await?
            .metadata
            .unwrap_or_default();
        // No grant may reach keys that the cluster had before, apart from those in the restored key spaces.
        let has_v1 = plan.has_v1() || (is_whole && cluster.v1_owner() == V1Owner::Nobody);
        let policy = translate(source.policy, plan, has_v1);
        let granted = BTreeSet::from_iter(policy.grants.iter().map(|grant| grant.keyspace));
        let ungranted = plan
            .keyspaces
            .iter()
            .filter(|one| !granted.contains(&one.id));
        let ungranted = listing(
            "these get no grant",
            ungranted.map(|one| format!("keyspace {}", one.name)),
        );
        let summary = format!(
            "{} grants, {} revoked certificates and {} quotas",
            policy.grants.len(),
            policy.revoked.len(),
            policy.quotas.len()
        );
        let change = Change {
            action: Some(Action::Restore(RestorePolicy {
                policy: Some(policy),
                exempt_admins,
            })),
            ..Change::default()
        };
        let request = |header| {
            ChangeAccessRequest {
                header,
                change: Some(change.clone()),
            }
            .into()
        };
        let admin = claim.client.admin();
        if let Err(error) = admin
            .ask::<ChangeAccessResponse>("restore the access policy", request)
            .await
        {
            // PD also refuses the copy of a request that has succeeded. The next attempt decides again.
            return Err(Error::Unavailable(error.to_string()));
        }
        let mode = mode_name(wait_for_servers(claim).await?);
        claim.note(format!(
            "the access policy of backup {} is restored, in mode {mode}: {summary}, and no tokens",
            source.backup_id
        ));
        claim.note_all(ungranted);
        Ok(())
    }
}

fn mode_name(mode: Mode) -> String {
    mode.as_str_name()
        .trim_start_matches("MODE_")
        .to_ascii_lowercase()
}

async fn cluster_access(claim: &Claim) -> Result<GetAccessResponse> {
    let request = |header| {
        GetAccessRequest {
            header,
            asks_servers: true,
        }
        .into()
    };
    Ok(claim.client.admin().ask("access policy", request).await?)
}

/// Checks that the cluster can enforce a policy.
fn check_servers(access: &GetAccessResponse, saved: &Policy) -> Result<()> {
    let open = access
        .servers
        .iter()
        .filter(|server| server.has_node_names == Some(false));
    let open = Vec::from_iter(open.map(|server| server.name.as_str()));
    // Quotas apply to any client.
    let needs_names = saved.mode() != Mode::Off || !saved.revoked.is_empty();
    match open.first() {
        Some(first) if needs_names => Err(refusal(&format!(
            "{} servers cannot enforce it, such as {first}: start them with TLS and tls.node_names",
            open.len()
        ))),
        _ => Ok(()),
    }
}

/// Returns the part of a backup's policy that is for the restored key spaces, with their ids in this cluster.
fn translate(mut policy: Policy, plan: &Plan, has_v1: bool) -> Policy {
    // The policy may be newer than the data, and a name may have passed to another tenant's keyspace in between. So the
    // old id says which grants are those of the data. A copy under another name gets none.
    let same_name = plan
        .keyspaces
        .iter()
        .filter(|one| one.name == one.source.name);
    let new_ids = BTreeMap::from_iter(same_name.filter_map(|one| Some((one.source.id, one.id?))));
    let move_to_new_id = |id: &mut u32| new_ids.get(id).map(|new| *id = *new).is_some();
    policy.grants.retain_mut(|grant| match &mut grant.keyspace {
        Some(id) => move_to_new_id(id),
        None => has_v1 || !matches!(grant.role(), Role::Read | Role::Write),
    });
    policy
        .quotas
        .retain_mut(|quota| move_to_new_id(&mut quota.keyspace));
    policy
}

/// Waits until the servers have the cluster's policy, and returns its mode. A store with the earlier one would serve
/// the restored rows to anyone.
async fn wait_for_servers(claim: &Claim) -> Result<Mode> {
    let runtime = claim.client.runtime();
    let mut polls = 0;
    loop {
        let access = cluster_access(claim).await?;
        let servers = &access.servers;
        let Some(behind) = servers
            .iter()
            .find(|server| server.is_current == Some(false))
        else {
            if servers.iter().any(|server| server.is_current.is_none()) {
                runtime.sleep(UNCONFIRMED_WAIT).await;
            }
            return Ok(access.policy.unwrap_or_default().mode());
        };
        polls += 1;
        if polls == POLLS_MAX {
            return Err(Error::Unavailable(format!(
                "{} does not have the access policy yet: let it reach PD, or stop it",
                behind.name
            )));
        }
        runtime.sleep(POLL_INTERVAL).await;
    }
}
