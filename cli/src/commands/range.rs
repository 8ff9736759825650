//! The arguments that select a range of keys.

use super::open_ends::OpenEnds;
use crate::error::CliResult;
use crate::text::unescape;
use anyhow::bail;
use clap::Args;
use yadkv_proto::key::KeyRange;

/// A range that a command reads. By default it has all keys.
#[derive(Args, Debug)]
pub(super) struct RangeArgs {
    /// Start at this key.
    #[arg(conflicts_with = "prefix")]
    start: Option<String>,
    /// Stop before this key; empty means no upper bound.
    end: Option<String>,
    /// Take the keys that begin with this prefix, in place of START and END.
    #[arg(long)]
    prefix: Option<String>,
}

impl RangeArgs {
    pub(super) fn range(&self) -> CliResult<KeyRange> {
        let key = |typed: &Option<String>| unescape(typed.as_deref().unwrap_or(""));
        Ok(match self.prefix {
            Some(_) => KeyRange::prefix(key(&self.prefix)?),
            None => KeyRange::new(key(&self.start)?, key(&self.end)?),
        })
    }
}

/// A range that a command deletes. No argument that is empty or missing makes it larger.
#[derive(Args, Debug)]
pub(super) struct DeletedRangeArgs {
    /// Start at this key.
    #[arg(required_unless_present = "prefix")]
    start: Option<String>,
    /// Stop before this key.
    #[arg(required_unless_present_any = ["to_end", "prefix"])]
    end: Option<String>,
    /// Delete the keys that begin with this prefix, in place of START and END.
    #[arg(long, conflicts_with_all = ["start", "from_start", "to_end"])]
    prefix: Option<String>,
    #[command(flatten)]
    open: OpenEnds,
}

impl DeletedRangeArgs {
    pub(super) fn range(self) -> CliResult<KeyRange> {
        match self.prefix.as_deref() {
            Some("") => bail!(
                "the prefix is empty, which would include every key: name one, or pass \"\" --from-start --to-end"
            ),
            Some(prefix) => Ok(KeyRange::prefix(unescape(prefix)?)),
            None => self.open.range(
                &self.start.unwrap_or_default(),
                &self.end.unwrap_or_default(),
                true,
            ),
        }
    }
}
