//! Applies the changes of GC barriers, which are limited because they are rewritten with every entry.

use super::{ApplyResult, Cluster, CommandError};
use yadkv_access::policy::allows_barriers;
use yadkv_proto::placementpb::SetBarrier;
use yadkv_proto::tenant;
use yadkv_proto::ts::Ts;

/// The room that admins have whatever the tenants do.
const ADMIN_BARRIERS: usize = 256;
const ALL_TENANTS_BARRIERS_MAX: usize = 192;
const TENANT_BARRIERS_MAX: usize = 32;

impl Cluster {
    pub(super) fn set_barrier(&mut self, set: SetBarrier) -> ApplyResult {
        let barrier = set.barrier.unwrap_or_default();
        let safe_point = self.safe_point();
        let ts = Ts(barrier.ts);
        // The log orders this against every rise of the safe point, so an accepted barrier has lost no version.
        if ts < safe_point {
            return Err(CommandError::BelowSafePoint { ts, safe_point });
        }
        // The request was authorized earlier, and must not outlive a revocation that has overtaken it.
        let is_of_tenant = self.limits_each_tenant() && !set.tenant.is_empty();
        if is_of_tenant && !allows_barriers(self.policy(), &set.tenant) {
            return Err(CommandError::NoBarrierRole(set.tenant));
        }
        let mut known = self.meta.barriers.iter_mut();
        if let Some(known) = known.find(|known| known.name == barrier.name) {
            *known = barrier;
            return Ok(());
        }
        if is_of_tenant {
            self.check_room_of_tenant(set.tenant)?;
        }
        let mut limit = ADMIN_BARRIERS;
        if self.limits_each_tenant() {
            limit += ALL_TENANTS_BARRIERS_MAX;
        }
        if self.meta.barriers.len() >= limit {
            return Err(CommandError::TooManyBarriers(self.meta.barriers.len()));
        }
        self.meta.barriers.push(barrier);
        Ok(())
    }

    fn check_room_of_tenant(&self, name: String) -> ApplyResult {
        let barriers = self.meta.barriers.iter();
        let owners = Vec::from_iter(barriers.filter_map(|one| tenant::of_barrier(&one.name)));
        let own = owners.iter().filter(|owner| **owner == name).count();
        if own >= TENANT_BARRIERS_MAX {
            return Err(CommandError::TooManyOwnBarriers(name, own));
        }
        if owners.len() >= ALL_TENANTS_BARRIERS_MAX {
            return Err(CommandError::TooManyBarriers(owners.len()));
        }
        Ok(())
    }

    pub(super) fn delete_barriers_of(&mut self, principal: &str) {
        let barriers = &mut self.meta.barriers;
        barriers.retain(|barrier| tenant::of_barrier(&barrier.name) != Some(principal));
    }
}
