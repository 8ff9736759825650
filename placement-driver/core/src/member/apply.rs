//! Applies committed entries and completes the requests that proposed them.

use super::call::{Refusal, Reply};
use super::configure::shared;
use super::write::{Caller, MapChange, Purpose};
use super::{Fatal, Leadership, Member};
use crate::cluster::{Cluster, Outcome, Reject};
use crate::service::query::{self, header};
use crate::tso::Oracle;
use yadkv_consensus::MEMBERS_ENTRY;
use yadkv_engine::{Durability, WriteBatch};
use yadkv_proto::api::PdResponse;
use yadkv_proto::id::{Index, RegionId, Term};
use yadkv_proto::key::KeyRange;
use yadkv_proto::pdpb::{self, ErrorType};
use yadkv_proto::time::Now;
use yadkv_proto::yadkvpb::LogEntry;

/// The kind of an entry that carries commands.
const NORMAL: u32 = 0;

impl Member {
    pub(super) fn apply(&mut self, entries: Vec<LogEntry>, now: Now) -> Result<(), Fatal> {
        if entries.is_empty() {
            return Ok(());
        }
        let mut batch = WriteBatch::new();
        let mut applied: Vec<(Index, Term, Vec<Outcome>)> = Vec::with_capacity(entries.len());
        for entry in entries {
            let (index, term) = (Index(entry.index), Term(entry.term));
            let fatal = |reason: String| Fatal::Entry { index, reason };
            self.truncation.applied(&self.config.log, &entry);
            let outcomes = match entry.kind {
                NORMAL => {
                    let commands = Cluster::decode(&entry.data).map_err(fatal)?.into_iter();
                    let apply = |command| self.cluster.apply(command, &mut batch);
                    commands.map(apply).collect()
                }
                MEMBERS_ENTRY => {
                    self.apply_members(&entry).map_err(fatal)?;
                    vec![Ok(())]
                }
                kind => {
                    return Err(fatal(format!(
                        "unknown entry kind {kind} from a newer release"
                    )));
                }
            };
            self.cluster.close(index, term, &mut batch);
            applied.push((index, term, outcomes));
        }
        self.kv.write(batch, Durability::Buffered)?;
        self.retry = true;
        for (index, term, outcomes) in applied {
            self.resolve(index, term, outcomes, now);
        }
        self.follow_role(now);
        Ok(())
    }

    fn resolve(&mut self, index: Index, term: Term, outcomes: Vec<Outcome>, now: Now) {
        let Some(office) = self.office() else { return };
        let purposes = office.writing.take(index, term);
        for (purpose, outcome) in purposes.into_iter().zip(outcomes) {
            self.fulfil(purpose, outcome, now);
        }
    }

    fn fulfil(&mut self, purpose: Purpose, outcome: Outcome, now: Now) {
        let Leadership::Leader(office) = &mut self.leadership else {
            return;
        };
        match purpose {
            Purpose::TsoBound => {
                raised(&mut office.oracle, &self.cluster);
                self.raise_tso_if_waited_for(now);
            }
            Purpose::IdBound => {
                office.ids.raised(self.cluster.id_bound());
                self.bootstrap_soon(now);
            }
            Purpose::Bootstrap => {
                office.bootstrapping = false;
                for region in self.cluster.regions().iter() {
                    office.scheduling.ledger.touch(RegionId(region.id));
                }
            }
            Purpose::Burial => office.burying = false,
            Purpose::Admission(None) => office.admitting = false,
            Purpose::StoreState(reply)
            | Purpose::Admission(Some(reply))
            | Purpose::Members(reply) => {
                let refused = |reject: Reject| Refusal::Invalid(reject.to_string());
                reply(outcome.map_err(refused));
            }
            Purpose::Form | Purpose::Nothing => {}
            Purpose::PutStore(reply, bootstrap) => {
                self.answer_put_store(reply, bootstrap, outcome);
                self.bootstrap_soon(now);
            }
            Purpose::GcSafePoint(ts, reply) => self.answer_gc_safe_point(ts, reply, now),
            Purpose::Settings(reply) => {
                let refused = |reject: Reject| Refusal::Invalid(reject.to_string());
                reply(outcome.map(|()| shared(true)).map_err(refused));
            }
            Purpose::Rule(reply, answer) => {
                for region in self.cluster.regions().iter() {
                    office.scheduling.ledger.touch(RegionId(region.id));
                }
                let refused = |reject: Reject| Refusal::Invalid(reject.to_string());
                reply(outcome.map(|()| *answer).map_err(refused));
            }
            Purpose::Join(reply, id) => self.answer_join(id, reply),
            Purpose::V1(reply) => self.answer_claim(reply, outcome),
            Purpose::Barrier(reply) => reply.answer(&self.cluster, outcome, now),
            Purpose::Keyspace(reply) => self.answer_keyspace(reply, outcome, now),
            Purpose::Map(change) => self.map_changed(*change, outcome, now),
        }
    }

    pub(super) fn cluster_id_on_wire(&self) -> u64 {
        self.cluster.id().unwrap_or_default().0
    }

    fn answer_put_store(&self, reply: Reply, bootstrap: bool, outcome: Outcome) {
        let cluster_id = self.cluster_id_on_wire();
        let header = match outcome {
            Ok(()) if bootstrap && self.cluster.is_bootstrapped() => query::error(
                cluster_id,
                ErrorType::AlreadyBootstrapped,
                "the cluster is bootstrapped; the store is registered",
            ),
            Ok(()) => header(cluster_id),
            Err(reject) => {
                let kind = match &reject {
                    Reject::Tombstone(_) => ErrorType::StoreTombstone,
                    Reject::AddressTaken { .. } => ErrorType::DuplicatedEntry,
                    _ => ErrorType::InvalidValue,
                };
                query::error(cluster_id, kind, reject.to_string())
            }
        };
        reply(Ok(match bootstrap {
            true => PdResponse::Bootstrap(pdpb::BootstrapResponse { header }),
            false => PdResponse::PutStore(pdpb::PutStoreResponse { header }),
        }));
    }

    fn map_changed(&mut self, change: MapChange, outcome: Outcome, now: Now) {
        let Leadership::Leader(office) = &mut self.leadership else {
            return;
        };
        if let Err(reject) = &outcome {
            tracing::info!(%reject, "replacement refused");
        }
        office
            .scheduling
            .replaced(&self.cluster, &change.regions, now.moment);
        for id in &change.regions {
            office.replacing.remove(id);
            office.scheduling.ledger.touch(*id);
            match self.cluster.regions().by_id(*id) {
                Some(region) => {
                    let range = KeyRange::of(region);
                    office.pending.prune(self.cluster.regions(), &range);
                    office.hear_early(*id, now.moment);
                }
                None => {
                    office.operators.left(*id);
                    office.reports.forget(*id);
                    office.to_note.remove(id);
                }
            }
        }
        if let Some(replacement) = office.pending.recheck(self.cluster.regions()) {
            self.queue_replacement(replacement, None);
        }
        self.cut_on(now);
        match change.caller {
            Some(Caller::Heartbeat(heartbeat, reply)) => {
                self.region_heartbeat_applied(heartbeat, reply, now);
            }
            Some(Caller::Split(reply)) => {
                let refused = |reject: Reject| (ErrorType::InvalidValue, reject.to_string());
                self.answer_report(reply, outcome.map_err(refused));
            }
            None => {}
        }
    }

    pub(super) fn has_region(&self, id: RegionId) -> bool {
        self.cluster.regions().by_id(id).is_some()
    }
}

fn raised(oracle: &mut Oracle, cluster: &Cluster) {
    oracle.raised(cluster.tso_bound_ms());
}
