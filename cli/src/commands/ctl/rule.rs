//! `yadkv ctl rule`: manages placement rules through PD's `/pd/api/v1/rules`.

use super::key_encoding::{SpaceArgs, keyspace_names};
use super::{dry_run, pd_api, region};
use crate::connection::{Endpoints, http};
use crate::error::CliResult;
use crate::table::{Output, amended, cell, columns};
use anyhow::{anyhow, bail};
use clap::{Args, Subcommand};
use hyper::Method;
use serde_json::json;
use yadkv_admin_api::Verbatim;
use yadkv_admin_api::key::KeyspaceNames;
use yadkv_admin_api::rule::{Constraints, Rule, RuleBody, RuleName, Rules};
use yadkv_proto::key::KeyRange;

const PATH: &str = "/pd/api/v1/rules";

#[derive(Debug, Subcommand)]
pub(super) enum RuleAction {
    /// List placement rules and the number of regions that still violate each.
    List,
    /// Create or replace a placement rule. The key ranges of rules must not overlap.
    Set(Box<RuleArgs>),
    /// Remove a placement rule and return its regions to the default placement.
    Remove {
        /// Specify the rule name.
        name: String,
    },
}

#[derive(Args, Debug)]
pub(super) struct RuleArgs {
    /// Specify the rule name.
    name: String,
    /// Start the rule's range at this key (inclusive, with escapes). Without --from and --to the
    /// rule covers the key space of --keyspace or --txn, or else all keys.
    #[arg(long, requires = "to")]
    from: Option<String>,
    /// End the rule's range before this key, or at the end of the key space if it is empty.
    #[arg(long, requires = "from")]
    to: Option<String>,
    #[command(flatten)]
    space: SpaceArgs,
    /// Keep this many voters instead of `schedule.replicas`.
    #[arg(long, default_value_t = 0, hide_default_value = true)]
    replicas: u32,
    /// Place voters on stores with these labels, for example zone=a|b,rack=1.
    #[arg(long, value_name = "LEVEL=VALUE|…,…")]
    stores: Option<String>,
    /// Place leaders on stores with these labels whenever one of them is able to lead.
    #[arg(long, value_name = "LEVEL=VALUE|…,…")]
    leaders: Option<String>,
    /// Add this many non-voting replicas, for clients that read from the nearest replica.
    #[arg(long, default_value_t = 0, hide_default_value = true)]
    learners: u32,
    /// Place learners on stores with these labels.
    #[arg(long, value_name = "LEVEL=VALUE|…,…", requires = "learners")]
    learner_stores: Option<String>,
    /// Force the rule even if too few stores match it.
    #[arg(long)]
    anyway: bool,
    /// Show the replicas that would move and what would block them, and change nothing.
    #[arg(long)]
    dry_run: bool,
}

pub(super) async fn run(
    pd: &Endpoints,
    action: Option<&RuleAction>,
    json: bool,
) -> CliResult<Output> {
    let path = |name: &str| format!("{PATH}/{}", pd_api::encoded(name));
    match action {
        None | Some(RuleAction::List) => list(pd).await,
        Some(RuleAction::Set(args)) => {
            let range = args.range(pd).await?;
            let wanted = args.wanted(&range)?;
            if args.dry_run {
                let run = pd_api::send(pd, Method::POST, &(path(&args.name) + "/dry-run"), &wanted)
                    .await?;
                let lines = coverage(&args.name, &range, &keyspace_names(pd).await);
                return dry_run::show(&run, lines, json);
            }
            let set: Verbatim<RuleName> =
                pd_api::send(pd, Method::PUT, &path(&args.name), &wanted).await?;
            Ok(Output::both(
                vec![json!(set)],
                coverage(&args.name, &range, &keyspace_names(pd).await),
            ))
        }
        Some(RuleAction::Remove { name }) => {
            let removed: Verbatim<RuleName> =
                http::request_json(pd, Method::DELETE, &path(name), None).await?;
            Ok(Output::rows(vec![json!(removed)]))
        }
    }
}

impl RuleArgs {
    /// Returns the routing keys that the rule covers.
    async fn range(&self, pd: &Endpoints) -> CliResult<KeyRange> {
        let space = self.space.resolve(pd).await?;
        match self.from.as_ref().zip(self.to.as_ref()) {
            Some((from, to)) => space.range(from, to),
            None if !self.space.is_given() => Ok(KeyRange::default()),
            None if space.keyspace().is_some() => Ok(space.all()),
            None => Err(anyhow!(
                "--api v1 needs --from and --to, because its keys surround the keyspaces"
            )),
        }
    }

    fn wanted(&self, range: &KeyRange) -> CliResult<RuleBody> {
        Ok(RuleBody {
            start_key: hex::encode_upper(&range.start),
            end_key: hex::encode_upper(&range.end),
            replicas: self.replicas,
            stores: constraints(self.stores.as_deref())?,
            leaders: constraints(self.leaders.as_deref())?,
            learners: self.learners,
            learner_stores: constraints(self.learner_stores.as_deref())?,
            anyway: self.anyway,
        })
    }
}

/// Says which keys a rule covers. A keyspace's raw and transactional keys are far apart, which is easy to miss.
fn coverage(name: &str, range: &KeyRange, keyspaces: &KeyspaceNames) -> Vec<String> {
    if *range == KeyRange::default() {
        return vec![format!("rule {name} covers all keys")];
    }
    let [from, to] = [&range.start, &range.end].map(|key| keyspaces.describe(key));
    let mut lines = vec![format!(
        "rule {name} covers the keys from \"{from}\" to \"{to}\""
    )];
    if yadkv_proto::codec::keyspaces(b'r').covers(range) {
        lines.push(
            "these are raw keys only: set another rule with --txn for the transactional ones"
                .into(),
        );
    }
    lines
}

/// Parses label constraints such as `zone=a|b,rack=1` into the allowed values of each label.
fn constraints(text: Option<&str>) -> CliResult<Constraints> {
    let mut levels = Constraints::new();
    for part in text.into_iter().flat_map(|text| text.split(',')) {
        let named = part.split_once('=').map(|(level, values)| {
            let values = values.split('|').map(str::trim);
            let values: Vec<_> = values.filter(|value| !value.is_empty()).collect();
            (level.trim(), values)
        });
        match named {
            Some((level, values)) if !level.is_empty() && !values.is_empty() => {
                levels.insert(level.into(), values.into_iter().map(String::from).collect());
            }
            _ => {
                bail!("{part:?} is not a label constraint: use the form zone=a or zone=a|b");
            }
        }
    }
    Ok(levels)
}

async fn list(pd: &Endpoints) -> CliResult<Output> {
    let rules = pd_api::get::<Rules>(pd, PATH).await?.rules;
    let rows = rules.iter().map(|rule| {
        let start_key = region::key(&rule.start_key);
        let end_key = region::key(&rule.end_key);
        amended(rule, json!({ "start_key": start_key, "end_key": end_key }))
    });
    let names = [
        "RULE",
        "FROM",
        "TO",
        "REPLICAS",
        "STORES",
        "LEADERS",
        "LEARNERS",
        "REGIONS",
        "VIOLATING",
    ];
    let keyspaces = keyspace_names(pd).await;
    let cells: Vec<_> = rules.iter().map(|rule| cells(rule, &keyspaces)).collect();
    Ok(Output::both(rows.collect(), columns(&names, &cells)))
}

fn cells(rule: &Rule, keyspaces: &KeyspaceNames) -> Vec<String> {
    let constraints = |constraints: &Constraints| {
        if constraints.is_empty() {
            return "any".to_owned();
        }
        let places = constraints
            .iter()
            .map(|(level, values)| format!("{level}={}", values.join("|")));
        places.collect::<Vec<_>>().join(",")
    };
    let boundary = |digits: &str| cell(keyspaces.boundary(region::key(digits).as_deref()));
    let replicas = match rule.replicas {
        0 => "default".into(),
        replicas => replicas.to_string(),
    };
    let learners = match rule.learners {
        0 => "none".into(),
        learners => format!("{learners} on {}", constraints(&rule.learner_stores)),
    };
    vec![
        cell(&rule.name),
        boundary(&rule.start_key),
        boundary(&rule.end_key),
        replicas,
        constraints(&rule.stores),
        constraints(&rule.leaders),
        learners,
        rule.region_count.to_string(),
        rule.astray_count.to_string(),
    ]
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn parses_label_constraints() {
        let read = constraints(Some("zone=a|b, rack = 1")).unwrap();
        assert_eq!(json!(read), json!({ "zone": ["a", "b"], "rack": ["1"] }));
        assert_eq!(constraints(None).unwrap(), Constraints::new());
        for wrong in ["zone", "zone=", "=a", "zone=|", "zone=a,,"] {
            assert!(constraints(Some(wrong)).is_err(), "{wrong}");
        }
    }
}
