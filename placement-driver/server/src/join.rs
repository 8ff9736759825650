//! Determines this member's identity, joining an existing cluster if necessary.
//!
//! With `pd.join` and a new directory, the server chooses an incarnation and sends `JoinMember` to
//! each listed member in turn. The id and member list in the response are the first data that it
//! stores. It retries while no member or leader is available, and exits on a permanent error.
//!
//! A directory keeps its member's identity, whatever is configured later.

use crate::config::Config;
use crate::data_dir::{self, OpenError, StoredMembership};
use std::net::SocketAddr;
use std::num::NonZeroU64;
use std::time::Duration;
use tokio_util::sync::CancellationToken;
use tonic::{Code, Status};
use yadkv_placement_core::{Config as CoreConfig, ConfigError};
use yadkv_proto::backoff::Backoff;
use yadkv_proto::release;
use yadkv_proto::yadkvpb::placement_client::PlacementClient;
use yadkv_proto::yadkvpb::{JoinMemberRequest, JoinMemberResponse};
use yadkv_tls::Tls;
use yadkv_util::{LogThrottle, host_and_port};

#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error(transparent)]
    Open(#[from] OpenError),
    #[error("{0}")]
    Rejected(String),
}

/// The timeout per member, which may have to forward to a leader that needs a quorum.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns the core configuration and the incarnation for a new directory, or `None` if the server
/// was stopped first.
pub async fn configuration(
    config: &Config,
    bound: SocketAddr,
    tls: &Tls,
    stop: &CancellationToken,
) -> Result<Option<(CoreConfig, NonZeroU64)>, JoinError> {
    let boot_id = rand::random();
    let seed = rand::random();
    let incarnation = rand::random();
    let at = |place: &StoredMembership| config.core_at(place, bound, boot_id, seed);
    let root = &config.pd.data_dir;
    // A list of another length is an attempt to change the membership, which opening the directory rejects.
    let applies = |place: &StoredMembership| {
        place.has_changed || place.members.len() == config.pd.members.len().max(1)
    };
    if let Some(place) = StoredMembership::of(root)?.filter(applies) {
        return Ok(Some((at(&place)?, incarnation)));
    }
    if config.pd.join.is_empty() || !data_dir::is_new(root)? {
        return Ok(Some((config.core(bound, boot_id, seed)?, incarnation)));
    }
    let own = config.own_address(bound)?;
    let joined = tokio::select! {
        joined = join(&config.pd.join, &own, incarnation, tls) => joined,
        () = stop.cancelled() => return Ok(None),
    };
    let joined = joined.map_err(JoinError::Rejected)?;
    tracing::info!(member = joined.member_id, "joined the cluster");
    let place = StoredMembership {
        member: joined.member_id,
        members: joined
            .members
            .into_iter()
            .map(|one| (one.id, one.address))
            .collect(),
        is_learner: true,
        ..StoredMembership::default()
    };
    Ok(Some((at(&place)?, incarnation)))
}

/// Retries until a member accepts the request or rejects it permanently.
async fn join(
    members: &[String],
    own: &str,
    incarnation: NonZeroU64,
    tls: &Tls,
) -> Result<JoinMemberResponse, String> {
    let mut warnings = LogThrottle::default();
    let mut backoff = Backoff::USUAL;
    loop {
        let mut failures = Vec::new();
        for member in members {
            match request_join(host_and_port(member), own, incarnation, tls).await {
                Ok(joined) => return Ok(joined),
                Err(status) => match status.code() {
                    Code::InvalidArgument | Code::FailedPrecondition => {
                        return Err(status.message().to_owned());
                    }
                    _ => failures.push(format!("{member}: {}", status.message())),
                },
            }
        }
        if !failures.is_empty() && warnings.warn().is_some() {
            let reason = failures.join("; ");
            tracing::warn!(reason, "waiting to join the cluster");
        }
        tokio::time::sleep(backoff.delay(fastrand::u64(..))).await;
    }
}

async fn request_join(
    member: &str,
    own: &str,
    incarnation: NonZeroU64,
    tls: &Tls,
) -> Result<JoinMemberResponse, Status> {
    let unavailable =
        |error: tonic::transport::Error| Status::unavailable(yadkv_tls::error_text::cause(&error));
    let endpoint = tls.endpoint(member).map_err(unavailable)?;
    let endpoint = endpoint
        .connect_timeout(CONNECT_TIMEOUT)
        .timeout(RESPONSE_TIMEOUT);
    let connected = endpoint.connect_with_connector(tls.connector()).await;
    let request = JoinMemberRequest {
        header: None,
        address: own.to_owned(),
        life: incarnation.get(),
        commands: release::COMMANDS,
    };
    let mut others = PlacementClient::new(connected.map_err(unavailable)?);
    Ok(others.join_member(request).await?.into_inner())
}
