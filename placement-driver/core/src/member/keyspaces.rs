//! Creates keyspaces, which give each tenant its own key range, and changes their state.
//!
//! A new keyspace gets the next free id, up to 65,535. It becomes visible to clients once this or a
//! later leader has split the regions at its boundaries. It can be disabled and re-enabled, or
//! archived and then made a tombstone; new clients cannot load it then, but its keys remain. Names
//! and states follow the rules of TiKV's PD.

use super::Member;
use super::call::{Refusal, Reply};
use super::leadership::Leadership;
use super::write::Purpose;
use crate::cluster::{Outcome, Reject, borders_of};
use crate::service::query::keyspaces::meta;
use crate::service::query::{error, header};
use yadkv_proto::api::PdResponse;
use yadkv_proto::keyspacepb::update_keyspace_state_request::Keyspace;
use yadkv_proto::keyspacepb::{UpdateKeyspaceStateRequest, UpdateKeyspaceStateResponse};
use yadkv_proto::pdpb::{ErrorType, SplitRegionsResponse};
use yadkv_proto::placementpb::command::Operation;
use yadkv_proto::placementpb::{KeyspaceRecord, MakeKeyspace, SetKeyspaceState};
use yadkv_proto::time::Now;
use yadkv_proto::yadkvpb::{MakeKeyspaceRequest, MakeKeyspaceResponse};

const NAME_BYTES_MAX: usize = 64;

/// The request that waits for a keyspace change.
pub(super) enum KeyspaceReply {
    Made(String, Reply),
    Changed(u32, Reply),
}

impl KeyspaceReply {
    pub(super) fn refuse(self, refusal: Refusal) {
        let (Self::Made(_, reply) | Self::Changed(_, reply)) = self;
        reply(Err(refusal));
    }
}

impl Member {
    /// Checks that every member supports the keyspace commands.
    fn all_know_keyspaces(&self) -> Result<(), Refusal> {
        match self.all_heard() && self.nobody_lags() {
            true => Ok(()),
            false => Err(Refusal::Unavailable(
                "keyspaces cannot be changed until every PD member runs this release",
            )),
        }
    }

    /// Handles `MakeKeyspace`.
    pub(super) fn make_keyspace(&mut self, request: MakeKeyspaceRequest, reply: Reply, now: Now) {
        let name = request.name;
        let letter = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
        if !(1..=NAME_BYTES_MAX).contains(&name.len()) || !name.bytes().all(letter) {
            let reason = format!(
                "a keyspace name must have 1 to {NAME_BYTES_MAX} letters, digits, \"-\" and \"_\""
            );
            return reply(Err(Refusal::Invalid(reason)));
        }
        if !self.cluster.is_bootstrapped() {
            let reason = "there are no regions yet: retry once the stores have joined";
            return reply(Err(Refusal::Unavailable(reason)));
        }
        if let Err(refusal) = self.all_know_keyspaces() {
            return reply(Err(refusal));
        }
        let make = Operation::MakeKeyspace(MakeKeyspace {
            name: name.clone(),
            now_ms: now.wall_ms,
        });
        self.write(make, Purpose::Keyspace(KeyspaceReply::Made(name, reply)));
    }

    /// Handles `UpdateKeyspaceState`.
    pub(super) fn set_keyspace_state(
        &mut self,
        request: &UpdateKeyspaceStateRequest,
        reply: Reply,
        now: Now,
    ) {
        if let Err(refusal) = self.all_know_keyspaces() {
            return reply(Err(refusal));
        }
        let id = match request.keyspace {
            Some(Keyspace::Id(id)) => id,
            Some(Keyspace::KeyspaceIdentity(identity)) => identity.keyspace_id,
            None => {
                let reason = "specify the keyspace by its id";
                return reply(Err(Refusal::Invalid(reason.into())));
            }
        };
        let set = Operation::SetKeyspaceState(SetKeyspaceState {
            id,
            state: request.state,
            now_ms: now.wall_ms,
        });
        self.write(set, Purpose::Keyspace(KeyspaceReply::Changed(id, reply)));
    }

    /// Responds to a keyspace request with its apply result.
    pub(super) fn answer_keyspace(&mut self, reply: KeyspaceReply, outcome: Outcome, now: Now) {
        let id = self.cluster_id_on_wire();
        let header = match &outcome {
            Ok(()) => header(id),
            Err(reject) => {
                let kind = match reject {
                    Reject::KeyspaceExists(_) => ErrorType::DuplicatedEntry,
                    Reject::NoKeyspace(_) => ErrorType::EntryNotFound,
                    _ => ErrorType::InvalidValue,
                };
                error(id, kind, reject.to_string())
            }
        };
        match reply {
            KeyspaceReply::Changed(id, reply) => {
                let mut all = self.cluster.keyspaces();
                let keyspace = all.find(|keyspace| keyspace.id == id).map(meta);
                let answer = UpdateKeyspaceStateResponse { header, keyspace };
                reply(Ok(PdResponse::UpdateKeyspaceState(answer)));
            }
            KeyspaceReply::Made(name, reply) => {
                let made = self.cluster.keyspace(&name).cloned();
                let answer = MakeKeyspaceResponse {
                    header,
                    keyspace: made.as_ref().map(meta),
                };
                match made {
                    Some(keyspace) if outcome.is_ok() => {
                        self.cut_out(&keyspace, reply, answer, now)
                    }
                    _ => reply(Ok(PdResponse::MakeKeyspace(answer))),
                }
            }
        }
    }

    /// Splits regions at the keyspace's boundaries, and then responds.
    fn cut_out(
        &mut self,
        keyspace: &KeyspaceRecord,
        reply: Reply,
        answer: MakeKeyspaceResponse,
        now: Now,
    ) {
        let cut = Box::new(move |cut: Result<PdResponse, Refusal>| {
            reply(match cut {
                Ok(PdResponse::SplitRegions(SplitRegionsResponse {
                    finished_percentage: 100,
                    ..
                })) => Ok(PdResponse::MakeKeyspace(answer)),
                Ok(_) => Err(Refusal::Unavailable(
                    "the keyspace was created, but its regions are not split yet: clients can \
                     use it once they are",
                )),
                Err(refusal) => Err(refusal),
            });
        });
        self.cut(borders_of(keyspace).to_vec(), false, cut, now);
    }

    /// Resumes the splits left unfinished by an earlier leader or an expired request.
    pub(super) fn cut_out_the_rest(&mut self, now: Now) {
        let count = self.cluster.keyspaces().count();
        let Leadership::Leader(office) = &mut self.leadership else {
            return;
        };
        if office.cut_out == count || !office.cuts.is_empty() {
            return;
        }
        let mut all = self.cluster.keyspaces();
        match all.find(|keyspace| !self.cluster.is_cut_out(keyspace)) {
            None => office.cut_out = count,
            Some(keyspace) => {
                let borders = borders_of(keyspace).to_vec();
                drop(all);
                self.cut(borders, false, Box::new(|_| ()), now);
            }
        }
    }
}
