//! The state machine of a group that owns some of the keys. At most one group serves a key at any
//! time, because a range is installed at its destination only after its source has released it.
// FILE OF STEP 4

use crate::api::{Error, Reply, Request, decode, encode};
use crate::controller::Move;
use crate::replica::StateMachine;
use crate::store::{Session, Store};
use crate::table::Table;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A range on its way from one group to another.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Parcel {
    pub plan: Move,
    pub pairs: BTreeMap<String, String>,
    pub sessions: BTreeMap<u64, Session>,
}

#[derive(Serialize, Deserialize)]
pub enum ShardCommand {
    /// Replies with a [`Parcel`].
    Release(Move),
    /// Replies with `()`.
    Install(Parcel),
}

pub struct Shard {
    /// The name of this group.
    pub name: String,
    pub store: Store,
    /// Always right about which keys this group owns. It may be stale about the other groups.
    pub table: Table,
    /// The number of the last move in which this group released or installed a range.
    last_move: u64,
    /// The parcel that this group released last.
    released: Option<Parcel>,
}

impl Shard {
    pub fn new(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            store: Store::default(),
            table: Table::default(),
            last_move: 0,
            released: None,
        }
    }

    /// Fails with `WrongGroup` unless this group owns the request's key, or all of a scan's range.
    fn check_owner(&self, request: &Request) -> Result<(), Error> {
        // TASK 4.3: refuse other groups' keys
        let owner = match request {
            Request::Scan { range, .. } => self.table.owner(range),
            _ => request.key().map(|key| self.table.locate(key).group),
        };
        if owner.as_ref() == Some(&self.name) {
            Ok(())
        } else {
            Err(Error::WrongGroup)
        }
        // END TASK
    }

    /// Stops serving a range, and packs what its next owner needs.
    pub fn release(&mut self, plan: Move) -> Result<Parcel, Error> {
        // TASK 4.4: give up a range
        // The first reply may have been lost, and the pairs are no longer in the map.
        if let Some(parcel) = &self.released
            && parcel.plan == plan
        {
            return Ok(parcel.clone());
        }
        // The range may have come back since. Releasing it again would leave it without an owner.
        if plan.number <= self.last_move {
            return Err(Error::Invalid(format!("move {} is over", plan.number)));
        }
        self.last_move = plan.number;
        // A write that this group accepted from here on would be missing from the parcel.
        self.table.assign(&plan.range, &plan.to);
        let own = &mut self.store.map.pairs;
        let pairs = own
            .extract_if(.., |key, _| plan.range.contains(key))
            .collect();
        // A write that was applied here may be retried at the destination.
        let sessions = self.store.sessions.clone();
        let parcel = Parcel {
            plan,
            pairs,
            sessions,
        };
        self.released = Some(parcel.clone());
        Ok(parcel)
        // END TASK
    }

    /// Unpacks a parcel and starts serving its range, unless it has done so before.
    pub fn install(&mut self, parcel: Parcel) {
        // TASK 4.5: take over a range
        // A second copy would overwrite what has been written since the first.
        if parcel.plan.number <= self.last_move {
            return;
        }
        self.last_move = parcel.plan.number;
        self.store.map.pairs.extend(parcel.pairs);
        for (client, session) in parcel.sessions {
            // A client writes to both groups, and only its newest write can still be retried.
            let known = self.store.sessions.get(&client);
            if known.is_none_or(|known| known.sequence < session.sequence) {
                self.store.sessions.insert(client, session);
            }
        }
        self.table.assign(&parcel.plan.range, &self.name);
        // END TASK
    }
}

// Ownership is checked when an entry is applied, because a release may be just ahead of it in the log.
impl StateMachine for Shard {
    fn read(&self, request: &Request) -> Result<Reply, Error> {
        self.check_owner(request)?;
        self.store.read(request)
    }

    fn write(&mut self, request: &Request) -> Result<Reply, Error> {
        let Request::Admin(command) = request else {
            self.check_owner(request)?;
            return self.store.write(request);
        };
        let reply = match decode(command)? {
            ShardCommand::Release(plan) => encode(&self.release(plan)?),
            ShardCommand::Install(parcel) => {
                self.install(parcel);
                encode(&())
            }
        };
        Ok(Reply::Admin(reply))
    }
}
