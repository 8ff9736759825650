//! Checks that a front refuses an old revision if a compaction has passed it, and only then.
//!
//! A head does not say where in its batch a compaction has happened, so these rules use the times of the calls.

use super::log::Log;
use crate::etcd::history::{Call, History, Request};
use yadkv_etcd_core::proto::etcdserverpb::request_op;

pub(super) const COMPACTED: &str = "etcdserver: mvcc: required revision has been compacted";

struct Compaction<'a> {
    call: &'a Call,
    revision: i64,
}

/// Returns the highest compaction revision at which a request still succeeds.
fn tolerated(request: &Request) -> i64 {
    match request {
        Request::Keys(request_op::Request::RequestRange(range)) if range.revision > 0 => {
            range.revision
        }
        Request::Compact { revision } => revision - 1,
        _ => i64::MAX,
    }
}

pub(super) fn check(log: &Log, history: &History) -> Result<(), String> {
    // These have succeeded, or may have.
    let mut compactions = Vec::new();
    for call in &history.calls {
        if let Request::Compact { revision } = call.request
            && call.end.as_ref().is_none_or(|end| end.answer.is_ok())
        {
            if call.end.is_some() && revision > log.head.compacted {
                return Err(format!("the log has lost the compaction to {revision}"));
            }
            compactions.push(Compaction { call, revision });
        }
    }
    for revision in &log.compactions {
        if compactions.iter().all(|one| one.revision != *revision) {
            return Err(format!("no call explains the compaction to {revision}"));
        }
    }
    for call in &history.calls {
        check_call(call, &compactions)?;
    }
    Ok(())
}

fn check_call(call: &Call, compactions: &[Compaction<'_>]) -> Result<(), String> {
    let Some(end) = &call.end else {
        return Ok(());
    };
    let request = &call.request;
    let tolerated = tolerated(request);
    let mut beyond = compactions.iter().filter(|one| one.revision > tolerated);
    if end.answer.as_ref().is_err_and(|error| error == COMPACTED) {
        if !beyond.any(|one| one.call.started < end.tick) {
            return Err(format!("{request:?} is refused before any such compaction"));
        }
        return Ok(());
    }
    let is_binding = |one: &&Compaction<'_>| {
        let ended = one.call.end.as_ref();
        ended.is_some_and(|ended| ended.tick < call.started)
            && (!request.is_serializable() || one.call.server == call.server)
    };
    match beyond.find(is_binding) {
        Some(one) => Err(format!(
            "not linearizable: {request:?} is served after the compaction to {}",
            one.revision
        )),
        None => Ok(()),
    }
}
