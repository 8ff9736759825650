//! What the store knows of a request when it responds.

use yadkv_access::store::FirstKey;
use yadkv_fair::Client;
use yadkv_proto::id::RegionId;
use yadkv_proto::time::Moment;
use yadkv_storage_core::request::stage::StageTimes;

/// A data request that has been answered.
pub struct Finished<'a> {
    pub at: Moment,
    pub call: &'static str,
    pub is_write: bool,
    pub region: RegionId,
    pub key: Option<&'a FirstKey>,
    pub client: &'a Client,
    pub trace_id: &'a [u8],
    pub times: &'a StageTimes,
    /// The kind of its region error.
    pub error: Option<&'static str>,
}
