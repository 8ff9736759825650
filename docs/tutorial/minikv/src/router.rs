//! The client of a sharded cluster. Its cached table may be stale, which costs a retry but never
//! gives a wrong answer, because a group refuses the keys that it does not own.
// FILE OF STEP 4

use crate::api::{Error, Pair, Range, Reply, Request, decode, encode};
use crate::controller::{CONTROLLER, ControllerCommand, Move};
use crate::group::GroupClient;
use crate::shard::{Parcel, ShardCommand};
use crate::table::Table;
use crate::transport::Transport;
use serde::{Serialize, de::DeserializeOwned};

/// After this many refusals, a request fails as unavailable.
pub const MAX_REDIRECTS: usize = 50;

pub struct Router<T> {
    pub groups: GroupClient<T>,
    cache: Option<Table>,
}

impl<T: Transport> Router<T> {
    pub fn new(transport: T) -> Self {
        Self {
            groups: GroupClient::new(transport),
            cache: None,
        }
    }

    pub async fn call(&mut self, request: Request) -> Result<Reply, Error> {
        if let Request::Scan { range, limit } = request {
            return Ok(Reply::Pairs(self.scan(range, limit).await?));
        }
        let key = request.key().ok_or_else(|| Error::unexpected(&request))?;
        self.call_owner(key, &request).await
    }

    /// Sends a `ControllerCommand` or a `ShardCommand` to a group, and decodes the reply.
    async fn admin<R: DeserializeOwned>(
        &mut self,
        group: &str,
        command: impl Serialize,
    ) -> Result<R, Error> {
        let request = Request::Admin(encode(&command));
        decode(&self.groups.call(group, request).await?.into_text()?)
    }

    /// Asks the controller for the current table.
    pub async fn fetch_table(&mut self) -> Result<Table, Error> {
        self.admin(CONTROLLER, ControllerCommand::GetTable).await
    }

    /// Moves a range to a group. If it is interrupted, calling it again completes the move.
    pub async fn move_range(&mut self, range: Range, to: String) -> Result<(), Error> {
        // TASK 4.6: move a range
        let begin = ControllerCommand::Begin { range, to };
        let plan: Move = self.admin(CONTROLLER, begin).await?;
        let release = ShardCommand::Release(plan.clone());
        let parcel: Parcel = self.admin(&plan.from, release).await?;
        let install = ShardCommand::Install(parcel);
        self.admin::<()>(&plan.to, install).await?;
        // Only now may the next move begin, which can replace the source's copy of the parcel.
        let number = plan.number;
        self.admin(CONTROLLER, ControllerCommand::Finish { number })
            .await
        // END TASK
    }

    /// Returns the cached table. If there is none, it fetches and caches one.
    async fn table(&mut self) -> Result<Table, Error> {
        // TASK 4.7: cache the table
        if let Some(table) = &self.cache {
            return Ok(table.clone());
        }
        let table = self.fetch_table().await?;
        self.cache = Some(table.clone());
        Ok(table)
        // END TASK
    }

    /// Sends a get, put or delete to the group that owns its key.
    async fn call_owner(&mut self, key: &str, request: &Request) -> Result<Reply, Error> {
        // TASK 4.7: route a request
        for _ in 0..MAX_REDIRECTS {
            let route = self.table().await?.locate(key);
            match self.groups.call(&route.group, request.clone()).await {
                Err(Error::WrongGroup) => self.cache = None,
                result => return result,
            }
            // During a move even the controller's table names the old owner, so the client waits.
            self.groups.transport.pause().await;
        }
        Err(no_owner())
        // END TASK
    }

    /// Returns the first `limit` pairs of a range that may span several groups.
    async fn scan(&mut self, range: Range, limit: u32) -> Result<Vec<Pair>, Error> {
        // TASK 4.8: scan across groups
        let mut pairs = Vec::new();
        let mut rest = range;
        let mut redirects = 0;
        while redirects < MAX_REDIRECTS {
            let route = self.table().await?.locate(&rest.start);
            // A group refuses a scan that reaches beyond its keys, so each piece stops at a border.
            let border = route.range.end.filter(|end| rest.contains(end));
            let piece = Range {
                start: rest.start.clone(),
                end: border.clone().or(rest.end.clone()),
            };
            let request = Request::Scan {
                range: piece,
                limit: limit - pairs.len() as u32,
            };
            let result = self.groups.call(&route.group, request).await;
            if result == Err(Error::WrongGroup) {
                // The borders may have changed too, so the piece is cut again.
                redirects += 1;
                self.cache = None;
                self.groups.transport.pause().await;
                continue;
            }
            pairs.extend(result?.into_pairs()?);
            match border {
                Some(border) if pairs.len() < limit as usize => rest.start = border,
                _ => return Ok(pairs),
            }
        }
        Err(no_owner())
        // END TASK
    }
}

/// Returns the error for a request that was refused `MAX_REDIRECTS` times.
fn no_owner() -> Error {
    Error::Unavailable("no group serves the key; if a move was interrupted, repeat it".into())
}
