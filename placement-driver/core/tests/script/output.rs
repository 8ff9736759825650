//! Formats responses and member state for the golden output.

use super::{Output, Script};
use crate::harness::{EPOCH_MS, FIRST_TIMESTAMP, Response, show_region};
use std::fmt::Write as _;
use yadkv_placement_core::MemberStatus;
use yadkv_placement_core::schedule::operator::{Operator, Status};
use yadkv_proto::api::PdResponse;
use yadkv_proto::pdpb;
use yadkv_proto::placementpb::MemberRole;

impl Script {
    pub(super) fn status(&mut self) -> String {
        let harness = self.rig();
        let mut output = String::new();
        for id in harness.ids() {
            let Some(member) = harness.member(id) else {
                writeln!(output, "pd{id} down").unwrap();
                continue;
            };
            let role = if member.is_leader() {
                "leads"
            } else {
                "follows"
            };
            let leader = member.leader().map_or("no leader", |leader| &leader.name);
            write!(output, "pd{id} {role} in {}, sees {leader}", member.term()).unwrap();
            match member.status() {
                MemberStatus::Active => writeln!(output).unwrap(),
                status => writeln!(output, ", inactive: {status:?}").unwrap(),
            }
        }
        output
    }

    /// Prints the responses to requests tagged `[later]`. Pending ones stay for the next call.
    pub(super) fn responses(&mut self) -> String {
        let mut output = String::new();
        for (name, slot) in std::mem::take(&mut self.later) {
            let response = slot.lock().unwrap().take();
            match response {
                Some(response) => writeln!(output, "{name}: {}", self.show(response)).unwrap(),
                None => {
                    writeln!(output, "{name}: no response yet").unwrap();
                    self.later.push((name, slot));
                }
            }
        }
        output
    }

    /// Prints each member's log length and snapshot counters.
    pub(super) fn logs(&mut self) -> String {
        let harness = self.rig();
        let mut output = String::new();
        for id in harness.ids() {
            let Some(member) = harness.member(id) else {
                writeln!(output, "pd{id} down").unwrap();
                continue;
            };
            let (entries, transfers) = (member.log_entries(), member.snapshot_stats());
            let applied = member.cluster().applied().0;
            write!(output, "pd{id} applied {applied}, {entries} in the log").unwrap();
            let counts = [
                (transfers.sent, "sent"),
                (transfers.failed, "failed"),
                (transfers.installed, "installed"),
            ];
            for (count, what) in counts.into_iter().filter(|(count, _)| *count > 0) {
                write!(output, ", snapshots {what}: {count}").unwrap();
            }
            writeln!(output).unwrap();
        }
        output
    }

    /// Prints the incarnations in each member's state.
    pub(super) fn incarnations(&mut self) -> String {
        let harness = self.rig();
        let mut output = String::new();
        for id in harness.ids() {
            let Some(member) = harness.member(id) else {
                continue;
            };
            let incarnations = member.cluster().incarnations().iter();
            let shown: Vec<_> = incarnations
                .map(|one| format!("{}={}", one.member_id, one.life))
                .collect();
            writeln!(output, "pd{id}: {}", shown.join(" ")).unwrap();
        }
        output
    }

    /// Counts the distinct states among the running members.
    pub(super) fn compare_states(&mut self) -> Output {
        let harness = self.rig();
        // Wait until the leader stops raising the timestamp bound, so that the log is idle.
        harness.run(12_000);
        let living = harness
            .ids()
            .into_iter()
            .filter_map(|id| harness.member(id));
        let mut states: Vec<_> = living
            .map(|member| format!("{:?}", member.cluster()))
            .collect();
        let count = states.len();
        states.dedup();
        Ok(format!("{count} members, {} state", states.len()))
    }

    /// Prints each member's view of the membership.
    pub(super) fn membership(&mut self) -> String {
        let harness = self.rig();
        let mut output = String::new();
        for id in harness.ids() {
            let Some(member) = harness.member(id) else {
                continue;
            };
            let members = member.membership().records().iter();
            let shown: Vec<_> = members
                .map(|member| match member.role() {
                    MemberRole::Voter => member.id.to_string(),
                    role => format!("{}:{}", member.id, role.as_str_name().to_lowercase()),
                })
                .collect();
            output += &format!("pd{id}: {}\n", shown.join(" "));
        }
        output
    }

    pub(super) fn overview(&mut self, target: u64) -> Output {
        let overview = self.rig().overview(target)?;
        let mut output = format!("regions {}\n", overview.regions.len());
        for store in &overview.stores {
            let (id, name) = (store.store.id, store.status.name());
            writeln!(
                output,
                "store {id} {name} regions={} leaders={}",
                store.regions, store.leaders
            )?;
        }
        let running = |one: &&Operator| one.status == Status::Running;
        for operator in overview.operators.iter().filter(running) {
            let (region, reason) = (operator.region, &operator.reason);
            writeln!(output, "operator {region}: {reason}")?;
        }
        Ok(output)
    }

    pub(super) fn operators(&mut self, target: u64) -> Output {
        let overview = self.rig().overview(target)?;
        let mut output = String::new();
        for operator in overview.operators {
            let step = operator.step().map(ToString::to_string);
            let step = step.unwrap_or("nothing".to_owned());
            let (region, status, reason) = (operator.region, operator.status, operator.reason);
            writeln!(output, "{region} {status:?}: {step} ({reason})")?;
        }
        Ok(output)
    }

    pub(super) fn show(&mut self, result: Response) -> String {
        let response = match result {
            Ok(response) => response,
            Err(reason) => {
                return format!("rejected: {reason}")
                    .replace(&self.rig().cluster_id().to_string(), "CLUSTER");
            }
        };
        macro_rules! header_of {
            ($($name:ident),*) => { match &response {
                $(PdResponse::$name(response) => response.header.clone(),)*
                _ => None,
            }};
        }
        let header = header_of!(
            Tso,
            AllocId,
            GetMembers,
            IsBootstrapped,
            LoadKeyspace,
            GetRegion,
            ScanRegions,
            GetStore,
            GetAllStores,
            PutStore,
            StoreHeartbeat,
            RegionHeartbeat,
            AskBatchSplit,
            ReportBatchSplit,
            UpdateGcSafePoint
        );
        let header = header.expect("every response has a header");
        assert_eq!(header.cluster_id, self.rig().cluster_id());
        if let Some(error) = header.error {
            return format!("error {}: {}", error.r#type().as_str_name(), error.message);
        }
        match response {
            PdResponse::Tso(response) => self.show_timestamp(&response),
            PdResponse::AllocId(response) => format!(
                "ids {}..={}",
                response.id,
                response.id + u64::from(response.count) - 1
            ),
            PdResponse::GetMembers(response) => {
                let names: Vec<_> = response
                    .members
                    .iter()
                    .map(|member| member.client_urls.join(" "))
                    .collect();
                format!(
                    "{} leader={}",
                    names.join(" "),
                    response
                        .leader
                        .map_or("none".to_owned(), |leader| leader.name)
                )
            }
            PdResponse::AskBatchSplit(response) => {
                let shown = response
                    .ids
                    .iter()
                    .map(|id| format!("r{} peers {:?}", id.new_region_id, id.new_peer_ids));
                shown.collect::<Vec<_>>().join("; ")
            }
            PdResponse::IsBootstrapped(response) => response.bootstrapped.to_string(),
            PdResponse::LoadKeyspace(response) => {
                format!("{:?}", response.keyspace.and_then(|meta| meta.keyspace))
            }
            PdResponse::GetRegion(response) => {
                show_region(response.region.as_ref(), response.leader.as_ref())
            }
            PdResponse::ScanRegions(response) => {
                let shown = response
                    .regions
                    .iter()
                    .map(|found| show_region(found.region.as_ref(), found.leader.as_ref()));
                shown.collect::<Vec<_>>().join("\n")
            }
            PdResponse::GetStore(response) => {
                let store = response.store.unwrap();
                format!("{} {} {:?}", store.id, store.address, store.state())
            }
            PdResponse::GetAllStores(response) => {
                let shown = response
                    .stores
                    .iter()
                    .map(|store| format!("{} {}", store.id, store.address));
                shown.collect::<Vec<_>>().join(", ")
            }
            PdResponse::UpdateGcSafePoint(response) => {
                format!("safe point {}", response.new_safe_point - FIRST_TIMESTAMP)
            }
            PdResponse::RegionHeartbeat(response) => show_instruction(response),
            _ => "ok".to_owned(),
        }
    }

    /// Prints whether the block is above all earlier ones, and its offset from the true time.
    pub(super) fn show_timestamp(&mut self, response: &pdpb::TsoResponse) -> String {
        let timestamp = response.timestamp.unwrap();
        let first = (
            timestamp.physical,
            timestamp.logical - i64::from(response.count) + 1,
        );
        let order = if first > self.last_timestamp {
            "increasing"
        } else {
            "DECREASING"
        };
        self.last_timestamp = (timestamp.physical, timestamp.logical);
        let wall = (EPOCH_MS + self.rig().now_ms) as i64;
        format!(
            "{} timestamps, {order}, {:+} ms from true time",
            response.count,
            timestamp.physical - wall
        )
    }
}

/// Formats the instruction in a heartbeat response.
fn show_instruction(response: pdpb::RegionHeartbeatResponse) -> String {
    let id = response.region_id;
    if let Some(merge) = response.merge {
        let target = merge.target.unwrap_or_default();
        let epoch = target.region_epoch.unwrap();
        let (conf_ver, version) = (epoch.conf_ver, epoch.version);
        return format!(
            "merge region {id} into {} at {conf_ver}.{version}",
            target.id
        );
    }
    if let Some(changes) = response.change_peer_v2 {
        let show = |change: &pdpb::ChangePeer| {
            let peer = change.peer.unwrap();
            format!("{:?} {}@{}", change.change_type(), peer.id, peer.store_id)
        };
        let shown: Vec<_> = changes.changes.iter().map(show).collect();
        return format!("change region {id}: {shown:?}");
    }
    match response.transfer_leader {
        Some(transfer) => {
            let to = transfer.peer.unwrap().store_id;
            format!("transfer region {id} to store {to}")
        }
        None => "ok".to_owned(),
    }
}
