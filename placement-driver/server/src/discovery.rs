//! Finds the other members after any of them have changed their addresses.
//!
//! A member's id is in its data directory, and its address is only where it runs today. Each member
//! announces both to the configured and the last known addresses, and gets the responder's in return.
//! This needs no leader, so it also works when all members have moved.

use crate::handle::Handle;
use futures::future::join_all;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use yadkv_placement_core::replica::membership::MEMBERS_MAX;
use yadkv_proto::id::PeerId;
use yadkv_proto::yadkvpb::placement_client::PlacementClient;
use yadkv_proto::yadkvpb::{Announcement, MemberPlace};
use yadkv_settings::address;
use yadkv_tls::Tls;
use yadkv_util::host_and_port;

/// The interval doubles from the first to the second, because a member moves only by restarting.
const INTERVAL_MIN: Duration = Duration::from_millis(100);
const INTERVAL_MAX: Duration = Duration::from_secs(5);
const CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// Sends and receives announcements. Cheap to clone.
#[derive(Clone)]
pub struct Discovery {
    pub handle: Handle,
    pub incarnation: u64,
    /// The cluster id in `MEMBER`, or 0. After a crash, the replicated state may lack it until there is
    /// a leader.
    pub stored_cluster_id: u64,
}

impl Discovery {
    pub fn announcement(&self) -> Announcement {
        let state = self.handle.state().borrow().clone();
        let places = state.members.iter().map(|member| MemberPlace {
            id: member.id.0,
            address: host_and_port(&member.peer_url).to_owned(),
        });
        let (mut own, others): (Vec<_>, Vec<_>) =
            places.partition(|place| place.id == state.member.0);
        Announcement {
            cluster_id: state.cluster_id.max(self.stored_cluster_id),
            member: own.pop(),
            life: self.incarnation,
            others: others.into_iter().map(|place| place.address).collect(),
        }
    }

    /// Passes on the announcement of a member of this cluster, and returns false for any other.
    pub fn receive(&self, other: &Announcement) -> bool {
        let is_ours = other.cluster_id != 0 && other.cluster_id == self.announcement().cluster_id;
        let member = other
            .member
            .iter()
            .filter(|member| is_ours && is_usable(&member.address));
        member.for_each(|member| {
            self.handle
                .announced(PeerId(member.id), other.life, member.address.clone())
        });
        is_ours
    }

    /// Announces this member until the future is dropped.
    pub async fn run(self, configured: Vec<String>, tls: Tls) {
        let mut interval = INTERVAL_MIN;
        let mut suggested = Vec::new();
        let mut clients = BTreeMap::new();
        loop {
            let own = &self.announcement();
            let mut addresses: BTreeSet<String> = configured
                .iter()
                .chain(&own.others)
                .chain(&suggested)
                .cloned()
                .collect();
            addresses.retain(|address| {
                is_usable(address)
                    && own
                        .member
                        .as_ref()
                        .is_some_and(|own| own.address != *address)
            });
            clients.retain(|address, _| addresses.remove(address));
            clients.extend(addresses.into_iter().filter_map(|address| {
                let channel = tls
                    .endpoint(&address)
                    .ok()?
                    .connect_with_connector_lazy(tls.connector());
                Some((address, PlacementClient::new(channel)))
            }));
            let calls =
                std::mem::take(&mut clients)
                    .into_iter()
                    .map(|(address, mut client)| async move {
                        let response =
                            tokio::time::timeout(CALL_TIMEOUT, client.announce(own.clone())).await;
                        Some((address, client, response.ok()?.ok()?.into_inner()))
                    });
            suggested.clear();
            for (address, client, other) in join_all(calls).await.into_iter().flatten() {
                if self.receive(&other) {
                    suggested.extend(other.others.into_iter().take(MEMBERS_MAX));
                    clients.insert(address, client);
                }
            }
            tokio::time::sleep(interval).await;
            interval = (2 * interval).min(INTERVAL_MAX);
        }
    }
}

fn is_usable(address: &str) -> bool {
    address::reachable("pd.members", address).is_ok()
}
