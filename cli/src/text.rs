//! Keys and values in arguments and on the terminal, with the escapes of [`yadkv_util::text`].

pub(crate) use yadkv_util::text::{escape, show, unescape_bytes};

use crate::error::CliResult;
use anyhow::anyhow;

/// Decodes escapes. The error gives the position of an invalid one.
pub(crate) fn unescape(text: &str) -> CliResult<Vec<u8>> {
    unescape_bytes(text.as_bytes()).map_err(|position| {
        anyhow!("{text:?}: bad escape at byte {position}: use \\t \\n \\r \\\\ or \\xNN")
    })
}
