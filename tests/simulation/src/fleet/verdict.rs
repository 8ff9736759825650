//! The properties of a random fleet in which PD has stopped scheduling.

use super::Fleet;
use super::optimum::{Amounts, Optimum, imbalance};
use yadkv_placement_core::Input;
use yadkv_proto::id::RegionId;

/// The time without an operator after which PD has stopped. A load that has ended delays merges for five minutes, and
/// the patrol takes three more.
const QUIET_MS: u64 = 490_000;
/// The time in which PD makes a move or merge that has just become worthwhile.
const REACTION_MS: u64 = 185_000;
/// The limits on the distance from the optimum, as a root mean square of the stores' shares.
const DATA_DISTANCE_MAX: f64 = 0.08;
const LEADERS_DISTANCE_MAX: f64 = 0.1;

/// The distances from the optimum; 0.04 means 4 %.
#[derive(Clone, Copy, Debug)]
pub struct Distances {
    pub data: f64,
    pub leaders: f64,
}

/// Runs until PD has stopped, and checks the result.
pub(super) fn settle(fleet: &mut Fleet) -> Result<Distances, String> {
    fleet.run_until_stable(QUIET_MS);
    // Noise in the load can make a move worthwhile at any time.
    if let Some(unmade) = unmade_move(fleet)? {
        let last_ms = fleet.counted.last_ms;
        fleet.pass(REACTION_MS);
        if fleet.counted.last_ms == last_ms && unmade_move(fleet)?.is_some() {
            return Err(format!(
                "PD does not make the move that it explains: {unmade}"
            ));
        }
        fleet.run_until_stable(QUIET_MS);
    }
    if let Some(violation) = fleet.violation.take() {
        return Err(violation);
    }
    let optimum = Optimum::new(fleet);
    for row in fleet.regions.values() {
        if let Some(fault) = optimum.fault(row) {
            return Err(fault);
        }
        if fleet
            .pd
            .member()
            .cluster()
            .is_between_deleted_keyspaces(&row.region.start_key)
        {
            return Err(format!(
                "region {} of a deleted keyspace has not merged",
                row.region.id
            ));
        }
    }
    let distance = |what: &str, actual: Amounts, best: Amounts, weights: &Amounts, limit: f64| {
        let distance = (imbalance(&actual, weights) - imbalance(&best, weights))
            .max(0.0)
            .sqrt();
        if distance > limit {
            return Err(format!(
                "the balance of {what} is {distance:.3} from the optimum: {actual:.0?} instead of {best:.0?}"
            ));
        }
        Ok(distance)
    };
    Ok(Distances {
        data: distance(
            "data",
            optimum.actual_data(),
            optimum.best_data(),
            &optimum.data_weights,
            DATA_DISTANCE_MAX,
        )?,
        leaders: distance(
            "leaders",
            optimum.actual_leaders(),
            optimum.best_leaders(),
            &optimum.leader_weights,
            LEADERS_DISTANCE_MAX,
        )?,
    })
}

/// Returns a worthwhile and allowed move or merge that `region why` shows.
fn unmade_move(fleet: &mut Fleet) -> Result<Option<String>, String> {
    for id in Vec::from_iter(fleet.regions.keys().copied()) {
        let why = fleet
            .pd
            .call(|reply| Input::Explain(RegionId(id), reply), fleet.now_ms);
        let why = why
            .map_err(|error| error.to_string())?
            .ok_or(format!("region {id} has no explanation"))?;
        if let Some(Ok(target)) = why.merge {
            return Ok(Some(format!("region {id} merges into region {}", target.0)));
        }
        let mut moves = why.moves.iter();
        if let Some(due) =
            moves.find(|one| one.candidate.is_worthwhile() && one.rejection.is_none())
        {
            return Ok(Some(format!("{due:?}")));
        }
    }
    Ok(None)
}
