//! The key-value state machine: the map, and each client's last write, so that a retry applies once.
// FILE OF STEP 3

use crate::api::{Error, Reply, Request};
use crate::map::Map;
use crate::replica::StateMachine;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// One client's last write.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Session {
    pub sequence: u64,
    /// The value with which that write was answered.
    pub previous: Option<String>,
}

#[derive(Debug, Default)]
pub struct Store {
    pub map: Map,
    /// The sessions by client. They never expire.
    pub sessions: BTreeMap<u64, Session>,
}

impl StateMachine for Store {
    fn read(&self, request: &Request) -> Result<Reply, Error> {
        self.map.read(request)
    }

    /// Applies a put or a delete, unless its id shows that it is not new.
    fn write(&mut self, request: &Request) -> Result<Reply, Error> {
        // TASK 3.5: apply each write once
        let Some(id) = request.write_id() else {
            return Err(Error::unexpected(request));
        };
        if let Some(session) = self.sessions.get(&id.client) {
            // The first answer was lost. Applying the write again could undo another client's.
            if id.sequence == session.sequence {
                return Ok(Reply::Value(session.previous.clone()));
            }
            // The client has moved on, so nobody waits for this delayed copy.
            if id.sequence < session.sequence {
                return Err(Error::Invalid("the client has sent a newer write".into()));
            }
        }
        let previous = self.map.write(request)?.into_value()?;
        let session = Session {
            sequence: id.sequence,
            previous: previous.clone(),
        };
        self.sessions.insert(id.client, session);
        Ok(Reply::Value(previous))
        // END TASK
    }
}
