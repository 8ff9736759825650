//! The state machine that keeps the routing table, and allows one move at a time.
// FILE OF STEP 4

use crate::api::{Error, Range, Reply, Request, decode, encode};
use crate::replica::StateMachine;
use crate::table::Table;
use serde::{Deserialize, Serialize};

/// The name of the group that runs the controller.
pub const CONTROLLER: &str = "controller";

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Move {
    /// Moves are numbered from 1, so that a delayed command of an earlier one can be recognized.
    pub number: u64,
    pub range: Range,
    pub from: String,
    pub to: String,
}

#[derive(Serialize, Deserialize)]
pub enum ControllerCommand {
    /// Replies with a [`Table`].
    GetTable,
    /// Replies with a [`Move`].
    Begin { range: Range, to: String },
    /// Replies with `()`.
    Finish { number: u64 },
}

#[derive(Default)]
pub struct Controller {
    pub table: Table,
    /// The move that has begun and is not finished.
    pub moving: Option<Move>,
    /// The number of the last move that has begun.
    pub last_move: u64,
}

impl Controller {
    /// Records a move, or returns the unfinished one if it is the same.
    pub fn begin(&mut self, range: Range, to: String) -> Result<Move, Error> {
        // TASK 4.2: begin a move
        if let Some(moving) = &self.moving {
            // This lets anyone resume a move whose client has crashed.
            if moving.range == range && moving.to == to {
                return Ok(moving.clone());
            }
            let advice = format!("first finish moving {} to {}", moving.range, moving.to);
            return Err(Error::Invalid(advice));
        }
        if range.is_empty() {
            return Err(Error::Invalid(format!("{range} is empty")));
        }
        let Some(from) = self.table.owner(&range) else {
            return Err(Error::Invalid(format!("several groups share {range}")));
        };
        if from == to {
            return Err(Error::Invalid(format!("{to} already owns {range}")));
        }
        // The table stays as it is, because the destination has no data yet.
        self.last_move += 1;
        let plan = Move {
            number: self.last_move,
            range,
            from,
            to,
        };
        self.moving = Some(plan.clone());
        Ok(plan)
        // END TASK
    }

    /// Enters the unfinished move in the table, if it has this number.
    pub fn finish(&mut self, number: u64) {
        // TASK 4.2: finish a move
        // A delayed copy of an earlier command must not finish the current move.
        if let Some(plan) = self.moving.take_if(|plan| plan.number == number) {
            self.table.assign(&plan.range, &plan.to);
        }
        // END TASK
    }
}

impl StateMachine for Controller {
    fn read(&self, request: &Request) -> Result<Reply, Error> {
        Err(Error::unexpected(request))
    }

    fn write(&mut self, request: &Request) -> Result<Reply, Error> {
        let Request::Admin(command) = request else {
            return Err(Error::unexpected(request));
        };
        let reply = match decode(command)? {
            ControllerCommand::GetTable => encode(&self.table),
            ControllerCommand::Begin { range, to } => encode(&self.begin(range, to)?),
            ControllerCommand::Finish { number } => {
                self.finish(number);
                encode(&())
            }
        };
        Ok(Reply::Admin(reply))
    }
}
