//! The report of a plan, and the operator's confirmation of it.

use prost::Message;
use xxhash_rust::xxh3::Xxh3;
use yadkv_proto::backuppb::Range;
use yadkv_proto::recoverypb::{Metadata, NewRegion, Outcome, Plan};

#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The operator must read this report and repeat the command. No data has changed.
    #[error("{1}")]
    Unconfirmed(Box<Report>, String),
    /// The operator must remove the cause and repeat the command, which resumes the recovery.
    #[error("{0}")]
    Failed(String),
}

pub type Result<T> = std::result::Result<T, Error>;

impl From<yadkv_client::Error> for Error {
    fn from(error: yadkv_client::Error) -> Self {
        Self::Failed(error.to_string())
    }
}

/// A plan, with the metadata that names its keyspaces.
#[derive(Clone, Debug)]
pub struct Report {
    pub plan: Plan,
    /// The regions that keep running, but whose writes survive only in replicas with corrupt files. Each names the
    /// most recent of these as its peer.
    pub corrupt: Vec<NewRegion>,
    pub metadata: Metadata,
    /// True if an earlier command has decided on this plan, but has not finished it.
    pub is_resumed: bool,
}

/// The losses to which the operator has agreed.
#[derive(Clone, Debug, Default)]
pub struct Confirmation {
    /// The [`Report::id`] of a dry run. Without it, only a plan that loses nothing is applied.
    pub plan_id: Option<String>,
    /// Allows re-creating the ranges without a survivor.
    pub accepts_empty: bool,
}

impl Report {
    /// Returns the regions that may lack acknowledged writes.
    pub fn losses(&self) -> impl Iterator<Item = &NewRegion> {
        self.plan
            .regions
            .iter()
            .filter(|new| new.outcome() != Outcome::Complete)
            .chain(&self.corrupt)
    }

    /// Returns whether some range has no survivor.
    pub fn has_empty_ranges(&self) -> bool {
        self.losses().any(|new| new.outcome() == Outcome::Empty)
    }

    /// Returns a hash of the cluster, the lost stores and the losses. It stays the same while healthy regions change.
    pub fn id(&self) -> String {
        let mut hash = Xxh3::new();
        let cluster = self.metadata.cluster.as_ref();
        hash.update(
            &cluster
                .map_or(0, |cluster| cluster.cluster_id)
                .to_le_bytes(),
        );
        self.plan
            .lost_stores
            .iter()
            .for_each(|id| hash.update(&id.to_le_bytes()));
        for new in self.losses() {
            let survivor = if new.outcome() == Outcome::Empty {
                0
            } else {
                new.store_id()
            };
            hash.update(&Range::from(new.range()).encode_length_delimited_to_vec());
            hash.update(&survivor.to_le_bytes());
            // The time itself is left out, because the restart of a survivor may move it by an entry.
            hash.update(&[new.corrupt, new.is_distrusted, new.diverged_store != 0].map(u8::from));
        }
        format!("{:012x}", hash.digest() >> 16)
    }

    /// Returns the report if the operator has confirmed it.
    pub(crate) fn confirmed_by(self, confirmation: &Confirmation) -> Result<Self> {
        let id = self.id();
        let reason = match &confirmation.plan_id {
            None if self.losses().next().is_some() => format!("the recovery may lose writes: confirm it with --apply {id}"),
            Some(other) if *other != id => format!("the plan differs from the confirmed one: read it, and confirm it with --apply {id}"),
            _ if self.has_empty_ranges() && !confirmation.accepts_empty => {
                "some ranges have no surviving replica: pass --accept-empty to re-create them without data".into()
            }
            _ => return Ok(self),
        };
        Err(Error::Unconfirmed(Box::new(self), reason))
    }
}
