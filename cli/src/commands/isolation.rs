//! The values of `--isolation`.

use clap::ValueEnum;
use yadkv_client::Isolation;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum IsolationName {
    Snapshot,
    Serializable,
}

impl From<IsolationName> for Isolation {
    fn from(name: IsolationName) -> Self {
        match name {
            IsolationName::Snapshot => Self::Snapshot,
            IsolationName::Serializable => Self::Serializable,
        }
    }
}
