//! Script commands for faults, time, settings and administration.

use super::{Output, Script};
use goldenscript::ArgumentConsumer;
use std::error::Error;
use std::fmt::Write as _;
use std::time::Duration;
use yadkv_placement_core::{AdminCommand, Input, OnlineConfig, StoreCommand};
use yadkv_proto::api::PdResponse;
use yadkv_proto::id::{PeerId, RegionId, StoreId};
use yadkv_proto::metapb::Store;
use yadkv_proto::pdpb;
use yadkv_proto::placementpb::{PauseSchedulers, Scheduler, tune};

impl Script {
    /// Changes one member's settings online.
    pub(super) fn configure(&mut self, target: u64, args: &mut ArgumentConsumer<'_>) -> Output {
        let harness = self.rig();
        let config = harness.member(target).ok_or("it is down")?.config().clone();
        let (mut schedule, mut log, gc) = (config.schedule, config.log, config.gc);
        macro_rules! set {
            ($section:ident: $($name:ident),*) => { $(
                if let Some(value) = args.take_key(concat!(stringify!($section), ".", stringify!($name))) {
                    $section.$name = value.parse()?;
                }
            )* };
        }
        set!(schedule: balance_leaders, check_replicas, replicas);
        set!(log: keep_entries);
        for (name, time) in [
            ("schedule.interval", &mut schedule.interval),
            ("schedule.store_dead_time", &mut schedule.store_dead_time),
            (
                "schedule.store_disconnect_time",
                &mut schedule.store_disconnect_time,
            ),
        ] {
            if let Some(seconds) = args.take_key(name) {
                *time = Duration::from_secs(seconds.parse()?);
            }
        }
        let (sender, result) = std::sync::mpsc::channel();
        let reply = Box::new(move |result| sender.send(result).unwrap());
        let wanted = Box::new(OnlineConfig { schedule, log, gc });
        harness.input(target, Input::Configure(wanted, reply));
        Ok(match result.try_recv()? {
            Ok(()) => "ok".into(),
            Err(error) => error.to_string(),
        })
    }

    /// Runs a command that affects a machine or the clock.
    pub(super) fn host(&mut self, name: &str, args: &mut ArgumentConsumer<'_>) -> Output {
        if name == "leader" {
            let harness = self.rig();
            let id = harness.await_leader();
            let term = harness.member(id).unwrap().term();
            return Ok(format!("pd{id} leads in {term}"));
        }
        let first = args.next_pos().unwrap_or("0");
        let leader = self.rig().leader().unwrap_or(0);
        let id = if first == "leader" {
            leader
        } else {
            first.parse()?
        };
        let harness = self.rig();
        match name {
            "run" => harness.run(id),
            "kill" => harness.kill(id, args.take_key("power").is_some()),
            "leave" => harness.input(id, Input::Resign),
            "lose-directory" => harness.lose_directory(id),
            "restore-directory" => harness.restore_directory(id),
            "unreachable" => harness.input(leader, Input::Unreachable(PeerId(id))),
            "start" => {
                let dead: Vec<_> = harness
                    .ids()
                    .into_iter()
                    .filter(|other| harness.member(*other).is_none() && [0, *other].contains(&id))
                    .collect();
                dead.into_iter().try_for_each(|id| harness.start(id))?;
            }
            "partition" => {
                harness.partitioned.insert(id);
            }
            "heal" => harness.partitioned.clear(),
            "pause" => {
                harness.hosts.get_mut(&id).unwrap().pause_ms =
                    args.take_key("ms").unwrap().parse()?
            }
            _ => {
                harness.hosts.get_mut(&id).unwrap().skew_ms =
                    args.take_key("ms").unwrap().parse()?
            }
        }
        Ok(String::new())
    }

    pub(super) fn stores_join(&mut self, target: u64, count: usize) -> Output {
        let mut output = String::new();
        for at in 0..count {
            let header = self.rig().header();
            let PdResponse::AllocId(ids) = self
                .rig()
                .call(target, pdpb::AllocIdRequest { header, count: 1 })?
            else {
                panic!("unexpected response type");
            };
            let request = self.rig().registration(Store {
                id: ids.id,
                address: format!("store{}:20160", at + 1),
                ..Store::default()
            });
            let response = self.rig().call(target, request);
            writeln!(output, "store {} {}", ids.id, self.show(response))?;
        }
        self.rig().run(50);
        Ok(output)
    }

    /// `pause-balancing SECONDS` pauses leader balancing, and 0 resumes it.
    pub(super) fn pause_balancing(
        &mut self,
        target: u64,
        args: &mut ArgumentConsumer<'_>,
    ) -> Output {
        let pause = PauseSchedulers {
            schedulers: vec![Scheduler::BalanceLeaders.into()],
            seconds: args.next_pos().ok_or("seconds")?.parse()?,
        };
        self.rig().tune(target, tune::Change::Pause(pause))?;
        Ok("ok".to_owned())
    }

    /// `admin add-peer|remove-peer|transfer-leader REGION STORE`, `admin move-peer REGION FROM TO`,
    /// `admin cancel REGION`, `admin remove-store|keep-store STORE`, `admin replace-member MEMBER [BY]`,
    /// `admin add-member|remove-member|lead-member MEMBER`.
    pub(super) fn admin(&mut self, target: u64, args: &mut ArgumentConsumer<'_>) -> Output {
        let name = args.next_pos().unwrap_or("").to_owned();
        let mut number =
            || -> Result<u64, Box<dyn Error>> { Ok(args.next_pos().unwrap_or("0").parse()?) };
        let command = match name.as_str() {
            "remove-store" => AdminCommand::Store(StoreId(number()?), StoreCommand::Remove),
            "drain-store" => AdminCommand::Store(StoreId(number()?), StoreCommand::Drain),
            "keep-store" => AdminCommand::Store(StoreId(number()?), StoreCommand::Recommission),
            "replace-member" => {
                let (old, new) = (PeerId(number()?), number()?);
                AdminCommand::ReplaceMember(old, (new != 0).then_some(PeerId(new)))
            }
            "add-member" => AdminCommand::PromoteMember(PeerId(number()?)),
            "remove-member" => AdminCommand::RemoveMember(PeerId(number()?)),
            "lead-member" => AdminCommand::TransferPdLeader(PeerId(number()?)),
            _ => {
                let (region, store) = (RegionId(number()?), StoreId(number()?));
                match name.as_str() {
                    "add-peer" => AdminCommand::AddPeer(region, store),
                    "remove-peer" => AdminCommand::RemovePeer(region, store),
                    "transfer-leader" => AdminCommand::TransferLeader(region, store),
                    "move-peer" => AdminCommand::MovePeer(region, store, StoreId(number()?)),
                    "merge" => AdminCommand::Merge(region, RegionId(store.0)),
                    "cancel" => AdminCommand::Cancel(region),
                    other => return Err(format!("unknown admin command {other}").into()),
                }
            }
        };
        Ok(match self.rig().admin(target, command) {
            Ok(()) => "ok".to_owned(),
            Err(error) => format!("rejected: {error}"),
        })
    }
}
