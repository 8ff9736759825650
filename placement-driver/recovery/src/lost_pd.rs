//! Collects the state of a new PD from the stores, and rebuilds the regions that lack a quorum.
//!
//! All stores persist the new generation before the new PD exists, and from then on no earlier PD serves
//! them. A recovery that is interrupted just skips a generation.

use crate::metadata::newest_metadata;
use crate::planner::{Planned, assign_ids, plan};
use crate::report::{Confirmation, Error, Report, Result};
use crate::stores::{self, Stores};
use std::collections::BTreeSet;
use std::sync::Arc;
use yadkv_client::runtime::Runtime;
use yadkv_placement_core::rebuild::{State, first_id};
use yadkv_proto::metapb::StoreState;
use yadkv_proto::recoverypb::{Inventory, Metadata};

/// A recovery that has inspected the stores, and has changed nothing yet.
pub struct PdRecovery {
    stores: Stores,
    addresses: Vec<String>,
    lost: Vec<u64>,
    wall_ms: u64,
}

impl PdRecovery {
    /// Inspects the stores at `addresses`. `wall_ms` is this machine's clock.
    pub async fn inspect(
        runtime: Arc<dyn Runtime>,
        addresses: Vec<String>,
        lost: &[u64],
        wall_ms: u64,
    ) -> Result<Self> {
        let objection = |store: &Inventory| {
            if store.reaches_pd {
                Some(format!(
                    "PD is not lost, because it still serves store {}",
                    store.store_id
                ))
            } else {
                stores::hears_from(lost, store)
            }
        };
        Ok(Self {
            stores: Stores::inspect(runtime, addresses.clone(), objection).await?,
            addresses,
            lost: BTreeSet::from_iter(lost).into_iter().copied().collect(),
            wall_ms,
        })
    }

    /// Returns the plan, and the state that PD would have.
    pub fn plan(&self) -> Result<(Report, State)> {
        let inventories = &self.stores.inventories;
        let mut metadata = newest_metadata(inventories);
        self.check_stores(&metadata)?;
        for (found, address) in inventories.iter().zip(&self.addresses) {
            let known = metadata
                .stores
                .iter_mut()
                .filter(|store| store.id == found.store_id);
            known.for_each(|store| store.address.clone_from(address));
        }
        let Planned {
            mut plan,
            kept,
            corrupt,
        } = plan(inventories, &[]);
        let generation = metadata.version().0 + 1;
        plan.lost_stores = self.lost.clone();
        plan.generation = generation;
        // The last ids of the lost PD are unknown, so each generation has a range of its own.
        assign_ids(&mut plan, first_id(generation)..);
        let state = State::new(metadata, &plan, kept, self.wall_ms);
        Ok((
            Report {
                plan,
                corrupt,
                metadata: state.metadata().clone(),
                is_resumed: false,
            },
            state,
        ))
    }

    /// Moves the stores to a new generation, whose first member the caller must start at `pd`.
    pub async fn apply(mut self, confirmation: &Confirmation, pd: &str) -> Result<(Report, State)> {
        let (report, _) = self.plan()?;
        // An unconfirmed plan should not pause the stores. If some are frozen already, the command
        // goes on, so that it can thaw them.
        if self.stores.all_serve() {
            confirmed(report, confirmation)?;
        }
        let result = self.run_frozen(confirmation).await;
        self.stores.finish(result, &[pd.to_owned()]).await
    }

    async fn run_frozen(&mut self, confirmation: &Confirmation) -> Result<(Report, State)> {
        self.stores.freeze().await?;
        // Some stores may have executed an earlier plan. The others must follow, before their
        // inventories fit together again.
        if self.stores.decided().is_some() {
            self.stores.execute().await?;
            self.stores.freeze().await?;
        }
        let (report, state) = self.plan()?;
        let report = confirmed(report, confirmation)?;
        self.stores.stage(&report.plan).await?;
        self.stores.execute().await?;
        Ok((report, state))
    }

    /// Checks that every store of the cluster either responds or is declared lost.
    fn check_stores(&self, metadata: &Metadata) -> Result<()> {
        let failed = |reason| Err(Error::Failed(reason));
        let found = &self.stores.inventories;
        if found
            .windows(2)
            .any(|pair| pair[0].cluster_id != pair[1].cluster_id)
        {
            return failed("the stores belong to different clusters: correct --stores".into());
        }
        if let Some(id) = self
            .lost
            .iter()
            .find(|id| metadata.stores.iter().all(|store| store.id != **id))
        {
            return failed(format!(
                "no store knows a store {id}: correct --lost-stores"
            ));
        }
        let mut absent = Vec::new();
        for store in &metadata.stores {
            let id = store.id;
            let is_gone = store.state() == StoreState::Tombstone || self.lost.contains(&store.id);
            let responses = found.iter().filter(|one| one.store_id == id).count();
            if is_gone && responses > 0 {
                return failed(format!(
                    "store {id} is lost or removed, but responds: stop it, and leave it out of --stores"
                ));
            }
            if responses > 1 {
                return failed(format!(
                    "store {id} responds at two addresses: correct --stores"
                ));
            }
            // The planner would take an unlisted store for lost, and give up the writes that it
            // has.
            if !is_gone && responses == 0 {
                if store.address.is_empty() {
                    absent.push(format!("store {id}"));
                } else {
                    absent.push(format!("store {id} (last at {})", store.address));
                }
            }
        }
        if absent.is_empty() {
            Ok(())
        } else {
            failed(format!(
                "the cluster also has {}: add each address to --stores, or the id to --lost-stores if the store is gone permanently",
                absent.join(" and ")
            ))
        }
    }
}

/// Accepts any plan without losses, which is what a repeated command finds once the regions are rebuilt.
fn confirmed(report: Report, confirmation: &Confirmation) -> Result<Report> {
    match report.losses().count() {
        0 => Ok(report),
        _ => report.confirmed_by(confirmation),
    }
}
