//! The Election service. The first candidate in the line leads, and its key's value is what it proclaims.

use super::front::Front;
use super::waiting_line::{deletion, line, only_if, without_code};
use crate::error::{Error, Result};
use crate::proto::etcdserverpb::compare::TargetUnion;
use crate::proto::etcdserverpb::request_op::Request;
use crate::proto::etcdserverpb::{PutRequest, ResponseHeader, WatchResponse};
use crate::proto::mvccpb::Event;
use crate::proto::mvccpb::event::EventType;
use crate::proto::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest,
    ProclaimResponse, ResignRequest, ResignResponse,
};
use bytes::Bytes;
use futures::stream::{self, BoxStream, StreamExt};
use std::collections::VecDeque;

impl Front {
    /// Waits until the candidate leads. If the future is dropped, it leaves the line.
    pub async fn campaign(&self, request: CampaignRequest) -> Result<CampaignResponse> {
        let waiting = self.wait_in_line(&request.name, request.lease, request.value);
        let place = waiting.await.map_err(without_code)?;
        let leader = LeaderKey {
            name: request.name,
            key: place.key,
            rev: place.create_revision,
            lease: place.lease,
        };
        Ok(CampaignResponse {
            header: place.header,
            leader: Some(leader),
        })
    }

    pub async fn proclaim(&self, request: ProclaimRequest) -> Result<ProclaimResponse> {
        let leader = request.leader.ok_or(Error::MissingLeaderKey)?;
        // Zero is the create revision of an absent key, which nobody leads with.
        if leader.rev == 0 {
            return Err(Error::NotElected);
        }
        let put = Request::RequestPut(PutRequest {
            key: leader.key.clone(),
            value: request.value,
            lease: leader.lease,
            ignore_lease: leader.lease == 0,
            ..PutRequest::default()
        });
        // A candidate that has lost its key and campaigned again has the same key with a later create revision, and may
        // not lead yet.
        let txn = only_if(&leader.key, TargetUnion::CreateRevision(leader.rev), put);
        let done = self.txn(txn).await.map_err(without_code)?;
        if !done.succeeded {
            return Err(Error::NotElected);
        }
        Ok(ProclaimResponse {
            header: done.header,
        })
    }

    pub async fn resign_election(&self, request: ResignRequest) -> Result<ResignResponse> {
        let leader = request.leader.ok_or(Error::MissingLeaderKey)?;
        let delete = Request::RequestDeleteRange(deletion(&leader.key));
        let txn = only_if(&leader.key, TargetUnion::CreateRevision(leader.rev), delete);
        let header = self.txn(txn).await.map_err(without_code)?.header;
        Ok(ResignResponse { header })
    }

    pub async fn election_leader(&self, request: LeaderRequest) -> Result<LeaderResponse> {
        let first = self.range(line(&request.name)).await;
        let mut first = first.map_err(without_code)?;
        Ok(LeaderResponse {
            header: first.header,
            kv: Some(first.kvs.pop().ok_or(Error::NobodyElected)?),
        })
    }

    /// Streams the leader's key, and again whenever the leader or its value changes.
    pub fn observe(&self, request: LeaderRequest) -> BoxStream<'static, Result<LeaderResponse>> {
        let observer = Observer {
            front: self.clone(),
            name: request.name,
            leader: None,
            watch: None,
            events: VecDeque::new(),
            header: None,
        };
        let responses = stream::try_unfold(observer, |mut observer| async move {
            Ok(Some((observer.next().await?, observer)))
        });
        responses.boxed()
    }
}

struct Observer {
    front: Front,
    name: Bytes,
    /// The key of the leader that was reported last, unless it is known to be gone.
    leader: Option<Bytes>,
    /// The changes of the line since it was read. Without it, the line is read again.
    watch: Option<BoxStream<'static, Result<WatchResponse>>>,
    /// The rest of the watch's last response, and its header.
    events: VecDeque<Event>,
    header: Option<ResponseHeader>,
}

impl Observer {
    async fn next(&mut self) -> Result<LeaderResponse> {
        loop {
            if let Some(event) = self.events.pop_front() {
                if let Some(response) = self.on_event(event) {
                    return Ok(response);
                }
            } else if let Some(watch) = &mut self.watch {
                match watch.next().await.transpose()? {
                    Some(response) => {
                        self.events = response.events.into();
                        self.header = response.header;
                    }
                    None => self.watch = None,
                }
            } else if let Some(response) = self.read_line().await? {
                return Ok(response);
            }
        }
    }

    async fn read_line(&mut self) -> Result<Option<LeaderResponse>> {
        let line = line(&self.name);
        let mut first = self.front.range(line.clone()).await?;
        let header = first.header;
        self.watch = Some(self.front.watch_after(line.key, line.range_end, header));
        let kv = first.kvs.pop();
        self.leader = kv.as_ref().map(|kv| kv.key.clone());
        Ok(kv.is_some().then_some(LeaderResponse { header, kv }))
    }

    fn on_event(&mut self, event: Event) -> Option<LeaderResponse> {
        let is_deletion = event.r#type() == EventType::Delete;
        let kv = event.kv?;
        // The first put into an empty line makes its key the leader.
        if *self.leader.get_or_insert_with(|| kv.key.clone()) != kv.key {
            return None;
        }
        if is_deletion {
            self.watch = None;
            self.events.clear();
            return None;
        }
        let header = self.header.map(|header| ResponseHeader {
            revision: kv.mod_revision,
            ..header
        });
        let kv = Some(kv);
        Some(LeaderResponse { header, kv })
    }
}
