//! `yadkv ctl doctor` and `yadkv ctl debug-bundle`, which both start from the [`facts`] of all servers.

pub(super) mod bundle;
mod facts;

use crate::connection::Endpoints;
use crate::error::CliResult;
use crate::table::Output;
use anyhow::anyhow;
use serde_json::json;
use yadkv_doctor::checks;
use yadkv_doctor::finding::{Finding, Level};

pub(super) async fn doctor(pd: &Endpoints, json: bool) -> CliResult {
    let findings = checks::all(&facts::collect(pd).await?.facts);
    let lines = |finding: &Finding| {
        let (level, check) = (finding.level.name(), finding.check);
        let advice = finding.advice.map(|advice| format!("{:22}{advice}", ""));
        [format!("{level:9}{check:13}{}", finding.message)]
            .into_iter()
            .chain(advice)
    };
    let rows = findings.iter().map(|finding| json!(finding)).collect();
    Output::both(rows, findings.iter().flat_map(lines).collect()).print(json)?;
    match findings
        .iter()
        .filter(|finding| finding.level == Level::Error)
        .count()
    {
        0 => Ok(()),
        1 => Err(anyhow!("one finding is an error")),
        errors => Err(anyhow!("{errors} findings are errors")),
    }
}
