//! The placement rules. Keys are hexadecimal routing keys.

use crate::Verbatim;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The allowed values of each location label. Without entries, every store matches.
pub type Constraints = BTreeMap<String, Vec<String>>;

/// The response of `GET /rules`.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Rules {
    pub rules: Vec<Verbatim<Rule>>,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Rule {
    pub name: String,
    /// `?` if PD has redacted it.
    pub start_key: String,
    pub end_key: String,
    /// The number of voters, or 0 for the cluster's default.
    pub replicas: u32,
    pub stores: Constraints,
    pub leaders: Constraints,
    pub learners: u32,
    pub learner_stores: Constraints,
    pub region_count: usize,
    /// The number of regions with a misplaced replica or leader, or with too few learners.
    pub astray_count: usize,
}

/// The body of `PUT /rules/NAME`. All fields are optional.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct RuleBody {
    pub start_key: String,
    pub end_key: String,
    pub replicas: u32,
    pub stores: Constraints,
    pub leaders: Constraints,
    pub learners: u32,
    pub learner_stores: Constraints,
    /// Forces a rule that the stores cannot satisfy.
    pub anyway: bool,
}

/// The response of `PUT` and `DELETE /rules/NAME`.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct RuleName {
    pub name: String,
}
