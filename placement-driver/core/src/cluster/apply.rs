//! Decodes log entries, and applies each command or passes it to the file of its subject.

use super::error::{RULES_MAX, SETTINGS_MAX};
use super::record::{self, FORMAT};
use super::{ApplyResult, Cluster, CommandError};
use bytes::Bytes;
use prost::Message;
use yadkv_engine::WriteBatch;
use yadkv_proto::backuppb::Job;
use yadkv_proto::extensionpb::Pause;
use yadkv_proto::id::{Index, Term};
use yadkv_proto::key::KeyRange;
use yadkv_proto::pause::{self, TSO_BOUND_LEAD_MS};
use yadkv_proto::placementpb::command::Operation;
use yadkv_proto::placementpb::{Command, Entry, RuleRecord};
use yadkv_proto::storagepb::{Rule, Setting, V1Owner};

impl Cluster {
    /// Decodes the data of a committed normal entry.
    pub fn decode(data: &Bytes) -> Result<Vec<Command>, String> {
        if data.is_empty() {
            return Ok(Vec::new());
        }
        let entry = Entry::decode(data.clone()).map_err(|error| error.to_string())?;
        match entry.format {
            FORMAT
                if entry
                    .commands
                    .iter()
                    .all(|command| command.operation.is_some()) =>
            {
                Ok(entry.commands)
            }
            FORMAT => Err("unknown command from a newer release".to_owned()),
            other => Err(format!(
                "format {other}, but this release supports {FORMAT}"
            )),
        }
    }

    /// Encodes commands as the data of an entry.
    pub fn encode(commands: Vec<Command>) -> Bytes {
        record::encode(&Entry {
            format: FORMAT,
            commands,
        })
    }

    fn raise_tso_bound(&mut self, bound_ms: u64) {
        let old_ms = self.meta.tso_bound_ms;
        // No time that PD has reported lies above the old bound, and no later one precedes the proposal of the new one.
        let pause = Pause {
            from_ms: old_ms.saturating_add(1),
            to_ms: bound_ms.saturating_sub(TSO_BOUND_LEAD_MS),
        };
        if old_ms != 0 {
            pause::record(&mut self.meta.pauses, pause);
        }
        self.meta.tso_bound_ms = old_ms.max(bound_ms);
    }

    /// Applies one command to memory and to `batch`.
    pub fn apply(&mut self, command: Command, batch: &mut WriteBatch) -> ApplyResult {
        match command
            .operation
            .expect("decode refuses a command without operation")
        {
            Operation::FormCluster(form) => self.form(form),
            Operation::AdmitMember(admit) => self.admit_member(&admit),
            Operation::ClaimV1(claim) => self.claim_v1(claim.owner()),
            Operation::PutStore(put) => self.put_store(put.store.unwrap_or_default(), false, batch),
            Operation::MoveStore(put) => self.put_store(put.store.unwrap_or_default(), true, batch),
            Operation::SetStoreState(set) => self.set_store_state(&set, batch),
            // A bound never moves back, or the next leader would start below what has been issued.
            Operation::RaiseIdBound(raise) => {
                self.meta.id_bound = self.meta.id_bound.max(raise.bound);
                Ok(())
            }
            Operation::RaiseTsoBound(raise) => {
                self.raise_tso_bound(raise.bound_ms);
                Ok(())
            }
            Operation::RaiseGcSafePoint(raise) => {
                self.meta.gc_safe_point = self.meta.gc_safe_point.max(raise.safe_point);
                Ok(())
            }
            Operation::RaiseSafePoint(raise) => {
                // A barrier may have been applied since the leader chose this value, and its owner has been told
                // that its versions are safe.
                let barriers = self.meta.barriers.iter().map(|barrier| barrier.ts);
                let highest = barriers.min().unwrap_or(u64::MAX);
                let safe_point = raise.safe_point.min(highest);
                self.meta.safe_point = self.meta.safe_point.max(safe_point);
                Ok(())
            }
            Operation::SetBarrier(set) => self.set_barrier(set),
            Operation::DeleteBarrier(delete) => {
                let gone = delete.barrier.unwrap_or_default();
                // Only an equal barrier goes, so an expiry cannot delete one that has been renewed since.
                self.meta.barriers.retain(|barrier| *barrier != gone);
                Ok(())
            }
            Operation::SetRule(set) => self.set_rule(set.rule.unwrap_or_default(), batch),
            Operation::RemoveRule(remove) => {
                batch.delete(record::META, record::rule_key(&remove.name));
                let removed = self.rules.remove(&remove.name);
                removed.map(drop).ok_or(CommandError::NoRule(remove.name))
            }
            Operation::SaveJob(save) => self.save_job(*save.job.unwrap_or_default(), batch),
            Operation::SetSchedule(set) => Ok(self
                .jobs
                .set_schedule(set.schedule.unwrap_or_default(), batch)?),
            Operation::RemoveSchedule(remove) => {
                Ok(self.jobs.remove_schedule(remove.name, batch)?)
            }
            Operation::SetSettings(set) => self.set_settings(set.settings),
            Operation::MakeKeyspace(make) => self.make_keyspace(make, batch),
            Operation::SetKeyspaceState(set) => self.set_keyspace_state(&set, batch),
            Operation::MarkEtcdKeyspace(mark) => self.mark_etcd_keyspace(mark.id, batch),
            Operation::DeleteKeyspace(delete) => self.delete_keyspace(delete, batch),
            Operation::ChangeAccess(change) => self.change_access(change, batch),
            Operation::RaiseLevel(raise) => {
                self.meta.level = self.meta.level.max(raise.level);
                Ok(())
            }
            Operation::Tune(tune) => self.tune(&tune, batch),
            Operation::Bootstrap(first) => self.bootstrap(first, batch),
            Operation::ReplaceRegions(replace) => self.replace(replace, batch),
            Operation::NoteLeaders(note) => {
                self.save_leader_hints(note.leaders, batch);
                self.save_sequences(note.sequences, batch);
                Ok(())
            }
        }
    }

    /// Records in `batch` that all entries up to (`index`, `term`) have been applied.
    pub fn set_applied(&mut self, index: Index, term: Term, batch: &mut WriteBatch) {
        assert!(
            index.0 > self.meta.applied_index,
            "entries apply once and in order"
        );
        self.meta.applied_index = index.0;
        self.meta.applied_term = term.0;
        batch.put(
            record::META,
            record::CLUSTER_KEY,
            record::encode(&self.meta),
        );
    }

    /// Checks that the other rules leave room for a rule.
    pub(crate) fn admit_rule(&self, rule: &Rule) -> ApplyResult {
        let range = |rule: &Rule| KeyRange::new(rule.start_key.clone(), rule.end_key.clone());
        let mut others = self.rules.values().filter(|other| other.name != rule.name);
        let overlaps = |other: &&Rule| !range(other).intersect(&range(rule)).is_empty();
        if let Some(other) = others.find(overlaps) {
            return Err(CommandError::RulesOverlap(other.name.clone()));
        }
        if self.rules.len() >= RULES_MAX && !self.rules.contains_key(&rule.name) {
            return Err(CommandError::TooManyRules);
        }
        Ok(())
    }

    pub(super) fn set_rule(&mut self, rule: Rule, batch: &mut WriteBatch) -> ApplyResult {
        self.admit_rule(&rule)?;
        let record = RuleRecord {
            format: FORMAT,
            rule: Some(rule.clone()),
        };
        batch.put(
            record::META,
            record::rule_key(&rule.name),
            record::encode(&record),
        );
        self.rules.insert(rule.name.clone(), rule);
        Ok(())
    }

    fn save_job(&mut self, job: Job, batch: &mut WriteBatch) -> ApplyResult {
        let taken_ms = job.backup_ms().unwrap_or(0).max(job.restorable_ms);
        // A tenant's own backup says nothing about the safety of the cluster.
        let counts = job.principal.is_empty();
        self.jobs.save(job, self.limits_each_tenant(), batch)?;
        if counts {
            self.meta.last_backup_ms = self.meta.last_backup_ms.max(taken_ms);
        }
        Ok(())
    }

    fn set_settings(&mut self, settings: Vec<Setting>) -> ApplyResult {
        let known = &mut self.meta.settings;
        let is_new = |one: &&Setting| !known.iter().any(|other| other.name == one.name);
        if known.len() + settings.iter().filter(is_new).count() > SETTINGS_MAX {
            return Err(CommandError::TooManySettings);
        }
        for setting in settings {
            known.retain(|one| one.name != setting.name);
            known.push(setting);
        }
        Ok(())
    }

    fn claim_v1(&mut self, owner: V1Owner) -> ApplyResult {
        // The leader has checked this too, but a rival claim or a raw split may have been applied since.
        self.check_claim(owner)?;
        self.meta.set_v1_owner(owner);
        Ok(())
    }
}
