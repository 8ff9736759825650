//! PD lookups that requests wait for: the owner of the V1 key space, and fresh timestamps.
//!
//! The results are cached, so few requests come here. They fail with `ServerIsBusy` if PD is
//! unavailable.

use super::{Pd, checked, header};
use crate::clock;
use crate::service::Door;
use tokio::sync::mpsc;
use tonic::{Code, Status};
use yadkv_proto::id::ClusterId;
use yadkv_proto::pdpb::{GetMinTsRequest, GetMinTsResponse};
use yadkv_proto::storagepb::V1Owner;
use yadkv_proto::yadkvpb::placement_client::PlacementClient;
use yadkv_proto::yadkvpb::{ClaimV1Request, ClaimV1Response};
use yadkv_storage_core::front::{About, Office, Question};
use yadkv_storage_core::refusal;

/// Maximum waiting requests.
pub const QUEUE: usize = 1024;
/// Width of the logical part of a timestamp.
const LOGICAL_BITS: u32 = 18;

/// The task that performs the lookups and resubmits their requests.
pub struct Questions<'a> {
    pub pd: &'a Pd,
    pub cluster: ClusterId,
    pub door: Door,
    pub waiting: mpsc::Receiver<Box<Question>>,
}

enum Stopped {
    /// The request is invalid.
    Denied(String),
    /// The lookup failed.
    Unknown(String),
}

impl Questions<'_> {
    /// Runs until the channel closes.
    pub async fn run(mut self) {
        while let Some(question) = self.waiting.recv().await {
            let answered = match question.about {
                About::V1(owner) => self.claim(owner).await,
                About::Time(ts) => self.is_past(ts).await,
                About::Reads(office) => self.sync(&office).await,
            };
            let Question { request, reply, .. } = *question;
            match answered {
                Ok(()) => self.door.go(request, reply, clock::now()),
                Err(Stopped::Denied(reason)) => self.door.front.deny(&request, reply, reason),
                Err(Stopped::Unknown(reason)) => {
                    tracing::warn!(reason, "PD lookup failed");
                    let busy = refusal::busy("the placement driver is unavailable");
                    self.door.front.refuse(&request, reply, busy.clone());
                    // The other queued requests would fail the same way.
                    while let Ok(other) = self.waiting.try_recv() {
                        let Question { request, reply, .. } = *other;
                        self.door.front.refuse(&request, reply, busy.clone());
                    }
                }
            }
        }
    }

    async fn claim(&self, owner: V1Owner) -> Result<(), Stopped> {
        let front = &self.door.front;
        if front.v1.is_known() {
            return Ok(());
        }
        let request = ClaimV1Request {
            header: header(self.cluster, front.store),
            owner: owner as i32,
        };
        let asked = self.pd.ask_over(|channel| {
            let mut placement = PlacementClient::new(channel);
            let request = request.clone();
            async move { placement.claim_v1(request).await }
        });
        let answer = match asked.await {
            // This PD release has no transactions.
            Err(status) if status.code() == Code::Unimplemented => ClaimV1Response {
                owner: V1Owner::Raw as i32,
                ..Default::default()
            },
            answer => answer.map_err(unknown)?,
        };
        if !answer.refused.is_empty() {
            return Err(Stopped::Denied(answer.refused));
        }
        let learned = front.v1.learn(&*self.door.kv, answer.owner());
        learned.map_err(|error| Stopped::Unknown(error.to_string()))
    }

    /// Rejects a timestamp that PD has not issued yet.
    async fn is_past(&self, ts: u64) -> Result<(), Stopped> {
        let present = &self.door.front.present;
        if present.covers(ts, clock::moment()) {
            return Ok(());
        }
        let now = self.time().await?;
        match present.covers(ts, clock::moment()) {
            true => Ok(()),
            false => Err(Stopped::Denied(format!(
                "timestamp {ts} is in the future (now {now}); get a timestamp from PD"
            ))),
        }
    }

    /// Syncs a new leader's `max_ts`.
    async fn sync(&self, office: &Office) -> Result<(), Stopped> {
        let front = &self.door.front;
        if !front.is_synced(office) {
            front.sync(office, self.time().await?);
        }
        Ok(())
    }

    async fn time(&self) -> Result<u64, Stopped> {
        let request = GetMinTsRequest {
            header: header(self.cluster, self.door.front.store),
        };
        let asked = clock::moment();
        let answer = self.pd.ask(|mut pd| {
            let request = request.clone();
            async move { pd.get_min_ts(request).await }
        });
        let answer: GetMinTsResponse = answer.await.map_err(unknown)?;
        let answer = checked(answer.header.clone().as_ref(), answer).map_err(unknown)?;
        let now = answer.timestamp.unwrap_or_default();
        let now = (now.physical as u64) << LOGICAL_BITS | now.logical as u64;
        self.door.front.present.learn(now, asked);
        Ok(now)
    }
}

fn unknown(status: Status) -> Stopped {
    Stopped::Unknown(status.message().to_owned())
}
