//! The flags and the output that the disaster recovery commands share.

pub(crate) mod keys;
pub(crate) mod report;

use clap::Args;
use yadkv_recovery::Confirmation;

/// Flags of `yadkv ctl recover` and `yadkv pd --recover`.
#[derive(Args, Debug)]
pub(crate) struct LossArgs {
    /// Give up the stores with these ids permanently, separated by commas. They must be switched off.
    #[arg(long, value_name = "IDS", value_delimiter = ',')]
    pub(crate) lost_stores: Vec<u64>,
    /// Accept the losses that a dry run has shown under this id, and recover.
    #[arg(long, value_name = "PLAN_ID")]
    pub(crate) apply: Option<String>,
    /// Re-create the key ranges of which no replica survives, without their data.
    #[arg(long, requires = "apply")]
    accept_empty: bool,
}

impl LossArgs {
    pub(crate) fn confirmation(&self) -> Confirmation {
        Confirmation {
            plan_id: self.apply.clone(),
            accepts_empty: self.accept_empty,
        }
    }
}
