//! The TSO service, which handles `Tso` and `GetMinTS`.
//!
//! Requests are served in arrival order, so the timestamps on a stream increase. A request gets a
//! block from the [`Oracle`] while the leader has a lease, and the response is held until the lease
//! also covers a later clock reading. At the timestamp bound, the whole queue waits until a higher
//! bound is applied.
//!
//! At most [`PARKED_MAX`] requests wait, each for at most 1.5 s and for 1 to 2^18 timestamps. See
//! `proto/README.md`.

use super::call::{Answer, Call, Refusal};
use super::read::Wish;
use super::{Leadership, Member, PARKED_MAX};
use crate::service::query::header;
use crate::tso::{Block, LOGICAL_MAX, Taken};
use yadkv_proto::api::{PdRequest, PdResponse};
use yadkv_proto::pdpb::{GetMinTsResponse, Timestamp, TsoResponse};
use yadkv_proto::time::{Moment, Now};

impl Member {
    pub(super) fn wish_stamps(&mut self, call: Call, deadline: Moment, now: Now) {
        let count = match &call {
            Call::Pd(PdRequest::Tso(request), _) => u64::from(request.count),
            _ => 1,
        };
        if !(1..=LOGICAL_MAX).contains(&count) {
            let reason = format!("{count} timestamps requested: use 1 to {LOGICAL_MAX}");
            return call.refuse(Refusal::Invalid(reason));
        }
        if self.reading.wishes.len() >= PARKED_MAX {
            return call.refuse(Refusal::Unavailable(
                "too many requests are waiting for timestamps",
            ));
        }
        if let Some(office) = self.office() {
            office.stamped = now.moment;
        }
        self.reading.wishes.push_back(Wish {
            call,
            count,
            deadline,
        });
        self.raise_tso(now);
    }

    /// Allocates timestamps to as many requests as the bound and the clock allow.
    pub(super) fn give_stamps(&mut self, now: Now) {
        if self.reading.wishes.is_empty() || !self.covers(now.moment) {
            return;
        }
        let cluster_id = self.cluster_id_on_wire();
        let Leadership::Leader(office) = &mut self.leadership else {
            return;
        };
        while let Some(wish) = self.reading.wishes.pop_front() {
            match office.oracle.take(wish.count, now) {
                Taken::Block(block) => {
                    let answer = response(cluster_id, &wish, block);
                    self.reading.held_stamps.push((wish, answer));
                }
                Taken::Wait => {
                    self.reading.wishes.push_front(wish);
                    break;
                }
            }
        }
        self.raise_tso_if_waited_for(now);
    }

    pub(super) fn raise_tso_if_waited_for(&mut self, now: Now) {
        if !self.reading.wishes.is_empty() {
            self.raise_tso(now);
        }
    }
}

fn response(cluster_id: u64, wish: &Wish, block: Block) -> Answer {
    let header = header(cluster_id);
    let timestamp = Some(Timestamp {
        physical: block.physical as i64,
        logical: block.logical as i64,
        suffix_bits: 0,
    });
    Answer::Pd(Box::new(match &wish.call {
        Call::Pd(PdRequest::GetMinTs(_), _) => {
            PdResponse::GetMinTs(GetMinTsResponse { header, timestamp })
        }
        _ => PdResponse::Tso(TsoResponse {
            header,
            count: wish.count as u32,
            timestamp,
        }),
    }))
}
