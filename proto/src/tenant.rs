//! The fields in which the servers pass on the name of a **tenant**: a principal that is not an admin, while
//! the access policy is enforced.
//!
//! They are fields of TiKV's protocol that change no result there. The server that has authenticated the
//! caller overwrites them, so a tenant cannot choose their values.

use crate::deadlock::WaitForEntry;
use crate::pdpb::RequestHeader;

/// The prefix of a tenant's name in `RequestHeader::caller_component`.
const PREFIX: &str = "yadkv-tenant:";
/// Separates the name of a GC barrier from the tenant that owns it.
pub const BARRIER_OWNER: char = '@';

/// Marks a request to PD as that of a tenant.
pub fn mark(header: &mut Option<RequestHeader>, name: &str) {
    header.get_or_insert_default().caller_component = format!("{PREFIX}{name}");
}

/// Returns the tenant that has sent a request to PD, if it is one.
pub fn of_request(header: Option<&RequestHeader>) -> Option<&str> {
    header?.caller_component.strip_prefix(PREFIX)
}

/// Returns the tenant whose transaction waits for a lock, if it is one.
pub fn of_wait(wait: &WaitForEntry) -> Option<&str> {
    let name = std::str::from_utf8(&wait.resource_group_tag).ok()?;
    (!name.is_empty()).then_some(name)
}

/// Returns the tenant that owns a GC barrier. A principal may contain the separator, but the name that a
/// tenant gives its barrier may not.
pub fn of_barrier(name: &str) -> Option<&str> {
    name.split_once(BARRIER_OWNER).map(|(_, owner)| owner)
}
