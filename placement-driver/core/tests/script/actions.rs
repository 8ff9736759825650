//! Script commands for faults, time, settings and administration.

use super::{Output, Script};
use goldenscript::ArgumentConsumer;
use std::error::Error;
use std::fmt::Write as _;
use std::time::Duration;
use yadkv_placement_core::{Changeable, Input, Order, StoreOrder};
use yadkv_proto::api::PdResponse;
use yadkv_proto::id::{PeerId, RegionId, StoreId};
use yadkv_proto::metapb::Store;
use yadkv_proto::pdpb;

impl Script {
    /// Changes one member's settings online.
    pub(super) fn configure(&mut self, target: u64, args: &mut ArgumentConsumer<'_>) -> Output {
        let rig = self.rig();
        let config = rig.member(target).ok_or("it is down")?.config().clone();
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
        let (sender, outcome) = std::sync::mpsc::channel();
        let reply = Box::new(move |outcome| sender.send(outcome).unwrap());
        let wanted = Box::new(Changeable { schedule, log, gc });
        rig.input(target, Input::Configure(wanted, reply));
        Ok(match outcome.try_recv()? {
            Ok(()) => "ok".into(),
            Err(error) => error.to_string(),
        })
    }

    /// Runs a command that affects a machine or the clock.
    pub(super) fn host(&mut self, name: &str, args: &mut ArgumentConsumer<'_>) -> Output {
        if name == "leader" {
            let rig = self.rig();
            let id = rig.await_leader();
            let term = rig.member(id).unwrap().term();
            return Ok(format!("pd{id} leads in {term}"));
        }
        let first = args.next_pos().unwrap_or("0");
        let leader = self.rig().leader().unwrap_or(0);
        let id = if first == "leader" {
            leader
        } else {
            first.parse()?
        };
        let rig = self.rig();
        match name {
            "run" => rig.run(id),
            "kill" => rig.kill(id, args.take_key("power").is_some()),
            "leave" => rig.input(id, Input::Leave),
            "lose-directory" => rig.lose(id),
            "restore-directory" => rig.find(id),
            "unreachable" => rig.input(leader, Input::Unreachable(PeerId(id))),
            "upgrade" => {
                rig.kill(id, false);
                rig.hosts.get_mut(&id).unwrap().life = 100 + id;
                rig.start(id)?;
            }
            "start" => {
                let dead: Vec<_> = rig
                    .ids()
                    .into_iter()
                    .filter(|other| rig.member(*other).is_none() && [0, *other].contains(&id))
                    .collect();
                dead.into_iter().try_for_each(|id| rig.start(id))?;
            }
            "partition" => {
                rig.cut.insert(id);
            }
            "heal" => rig.cut.clear(),
            "pause" => {
                rig.hosts.get_mut(&id).unwrap().pause_ms = args.take_key("ms").unwrap().parse()?
            }
            _ => rig.hosts.get_mut(&id).unwrap().skew_ms = args.take_key("ms").unwrap().parse()?,
        }
        Ok(String::new())
    }

    pub(super) fn stores_join(&mut self, target: u64, count: usize) -> Output {
        let mut output = String::new();
        for at in 0..count {
            let header = self.rig().header();
            let PdResponse::AllocId(ids) = self.rig().ask(
                target,
                pdpb::AllocIdRequest {
                    header: header.clone(),
                    count: 1,
                },
            )?
            else {
                panic!("unexpected response type");
            };
            let store = Some(Store {
                id: ids.id,
                address: format!("store{}:20160", at + 1),
                ..Store::default()
            });
            let answer = self
                .rig()
                .ask(target, pdpb::PutStoreRequest { header, store });
            writeln!(output, "store {} {}", ids.id, self.show(answer))?;
        }
        self.rig().run(50);
        Ok(output)
    }

    /// `admin add-peer|remove-peer|transfer-leader REGION STORE`, `admin move-peer REGION FROM TO`,
    /// `admin cancel REGION`, `admin remove-store|keep-store STORE`, `admin replace-member MEMBER [BY]`,
    /// `admin add-member|remove-member|lead-member MEMBER`.
    pub(super) fn order(&mut self, target: u64, args: &mut ArgumentConsumer<'_>) -> Output {
        let name = args.next_pos().unwrap_or("").to_owned();
        let mut number =
            || -> Result<u64, Box<dyn Error>> { Ok(args.next_pos().unwrap_or("0").parse()?) };
        let order = match name.as_str() {
            "remove-store" => Order::Store(StoreId(number()?), StoreOrder::Remove),
            "drain-store" => Order::Store(StoreId(number()?), StoreOrder::Drain),
            "keep-store" => Order::Store(StoreId(number()?), StoreOrder::Keep),
            "replace-member" => {
                let (old, new) = (PeerId(number()?), number()?);
                Order::ReplaceMember(old, (new != 0).then_some(PeerId(new)))
            }
            "add-member" => Order::AddMember(PeerId(number()?)),
            "remove-member" => Order::RemoveMember(PeerId(number()?)),
            "lead-member" => Order::LeadMember(PeerId(number()?)),
            _ => {
                let (region, store) = (RegionId(number()?), StoreId(number()?));
                match name.as_str() {
                    "add-peer" => Order::AddPeer(region, store),
                    "remove-peer" => Order::RemovePeer(region, store),
                    "transfer-leader" => Order::TransferLeader(region, store),
                    "move-peer" => Order::MovePeer(region, store, StoreId(number()?)),
                    "merge" => Order::Merge(region, RegionId(store.0)),
                    "cancel" => Order::Cancel(region),
                    other => return Err(format!("unknown admin command {other}").into()),
                }
            }
        };
        Ok(match self.rig().order(target, order) {
            Ok(()) => "ok".to_owned(),
            Err(refusal) => format!("rejected: {refusal}"),
        })
    }
}
