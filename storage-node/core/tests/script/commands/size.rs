//! Prints the region size last reported to PD.

use crate::script::{Failure, Script};
use goldenscript::ArgumentConsumer;

impl Script {
    pub(crate) fn size(&self, args: &mut ArgumentConsumer<'_>) -> Result<String, Failure> {
        let region = args.next_pos().unwrap_or("1").parse()?;
        let report = self.cluster.reported.get(&region).ok_or("no report")?;
        let (bytes, keys) = (report.approximate_size, report.approximate_keys);
        Ok(match report.approximate_kv_size {
            0 => format!("unknown, {bytes} bytes and {keys} pairs so far\n"),
            known => format!("{known} bytes, {keys} pairs\n"),
        })
    }
}
