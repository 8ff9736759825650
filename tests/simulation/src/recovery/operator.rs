//! The operator, which repeats the dry run and the recovery until the command succeeds.

use super::clients::Loss;
use super::disaster::Disaster;
use crate::machine::{EPOCH_MS, Machine};
use crate::run::finish;
use crate::world::World;
use futures::future::{Either, select};
use std::pin::pin;
use std::time::Duration;
use yadkv_client::Client;
use yadkv_placement_core::rebuild::State;
use yadkv_proto::recoverypb::NewRegion;
use yadkv_recovery::{Confirmation, Error, Report, lost_pd, lost_stores};

/// The number of commands that are killed at a random time, and the number of all commands.
const KILLED: u32 = 4;
const ATTEMPTS_MAX: u32 = 12;

/// Recovers from a disaster, and returns the losses that the operator has confirmed. A new PD gets the first
/// member's machine, and starts with the next boot.
pub(super) fn recover(
    world: &mut World,
    client: &Client,
    disaster: &Disaster,
) -> Result<Vec<Loss>, String> {
    let wall_ms = world.scheduler.lock().clock(Machine::Client(0)).wall_ms;
    let recovering = repeat(client.clone(), disaster.clone(), wall_ms);
    let (regions, state) = finish(world, "the recovery", recovering)?;
    if let Some(state) = state {
        world
            .scheduler
            .lock()
            .clocks
            .entry(Machine::Pd(0))
            .or_default()
            .skew_ms = 0;
        world.pds[0].rebuild(&world.scheduler, state)?;
        world.destroyed.remove(&Machine::Pd(0));
    }
    let until_ms = EPOCH_MS + world.now() / 1_000_000;
    Ok(regions
        .into_iter()
        .map(|region| Loss { region, until_ms })
        .collect())
}

/// Returns the regions with losses, and the state of a new PD if one is needed.
async fn repeat(
    client: Client,
    disaster: Disaster,
    wall_ms: u64,
) -> Result<(Vec<NewRegion>, Option<State>), String> {
    let runtime = client.runtime();
    let mut losses = Vec::new();
    let mut failure = String::new();
    for number in 0..ATTEMPTS_MAX {
        runtime
            .sleep(Duration::from_millis(runtime.random() % 1500))
            .await;
        let lifetime_ms = if number < KILLED {
            runtime.random() % 600
        } else {
            200_000
        };
        let ended = match select(
            pin!(attempt(&client, &disaster, wall_ms, &mut losses)),
            runtime.sleep(Duration::from_millis(lifetime_ms)),
        )
        .await
        {
            Either::Left((ended, _)) => ended,
            Either::Right(_) => continue,
        };
        match ended {
            Ok(state) => return Ok((losses, state)),
            Err(error) => failure = error.to_string(),
        }
    }
    Err(format!("the recovery keeps failing: {failure}"))
}

async fn attempt(
    client: &Client,
    disaster: &Disaster,
    wall_ms: u64,
    losses: &mut Vec<NewRegion>,
) -> Result<Option<State>, Error> {
    let mut confirm = |report: Report| {
        if report
            .plan
            .regions
            .windows(2)
            .any(|pair| pair[0].range().overlaps(&pair[1].range()))
        {
            return Err(Error::Failed("the new regions overlap".into()));
        }
        losses.extend(report.losses().cloned());
        Ok(Confirmation {
            plan_id: Some(report.id()),
            accepts_empty: true,
        })
    };
    let lost = &disaster.lost_ids;
    if !disaster.loses_pd {
        let confirmation = confirm(lost_stores::dry_run(client, lost).await?)?;
        return lost_stores::apply(client, lost, &confirmation)
            .await
            .map(|_| None);
    }
    let addresses = disaster
        .survivors
        .iter()
        .map(|number| Machine::Store(*number).address())
        .collect();
    let recovery =
        lost_pd::PdRecovery::inspect(client.runtime().clone(), addresses, lost, wall_ms).await?;
    let confirmation = confirm(recovery.plan()?.0)?;
    let (_, state) = recovery
        .apply(&confirmation, &Machine::Pd(0).address())
        .await?;
    Ok(Some(state))
}
