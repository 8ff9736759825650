//! Translates between the rule groups of TiKV's PD and yadkv's placement rules.
//!
//! In TiKV's PD, the rules of a range add up, unless one overrides the default rule. A yadkv rule describes all
//! replicas of its range. It therefore stands for one whole group, or for one rule of the group `pd`, and that
//! **unit** must either replace the default voters or add only learners.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use yadkv_proto::storagepb::{Place, Rule};

const DEFAULT_GROUP: &str = "pd";
const DEFAULT_RULE: &str = "default";

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Group {
    pub(super) group_id: String,
    group_index: i64,
    group_override: bool,
    pub(super) rules: Vec<GroupRule>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct GroupRule {
    pub(super) group_id: String,
    pub(super) id: String,
    index: i64,
    r#override: bool,
    pub(super) start_key: String,
    pub(super) end_key: String,
    role: String,
    is_witness: bool,
    count: u32,
    label_constraints: Vec<Constraint>,
    location_labels: Vec<String>,
    isolation_level: String,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Constraint {
    key: String,
    op: String,
    #[serde(default)]
    values: Vec<String>,
}

/// The cluster's settings for regions without a rule.
pub(super) struct Defaults<'a> {
    pub(super) replicas: u32,
    pub(super) levels: &'a [String],
}

impl Defaults<'_> {
    pub(super) fn rule(&self) -> GroupRule {
        GroupRule {
            group_id: DEFAULT_GROUP.into(),
            id: DEFAULT_RULE.into(),
            role: "voter".into(),
            count: self.replicas,
            location_labels: self.levels.to_vec(),
            ..GroupRule::default()
        }
    }
}

impl Group {
    pub(super) fn named(id: &str) -> Self {
        Self {
            group_id: id.into(),
            ..Self::default()
        }
    }

    /// Returns the unit of a rule: as it was sent, or else the closest equivalent, which lacks `leaders`.
    pub(super) fn of(rule: &Rule, defaults: &Defaults<'_>) -> Self {
        let sent = serde_json::from_str::<Self>(&rule.origin).ok();
        let mut unit = sent
            .filter(|unit| unit.name() == rule.name)
            .unwrap_or_else(|| Self::like(rule, defaults));
        for one in &mut unit.rules {
            one.start_key = hex::encode(&rule.start_key);
            one.end_key = hex::encode(&rule.end_key);
        }
        unit
    }

    fn like(rule: &Rule, defaults: &Defaults<'_>) -> Self {
        let part = |role: &str, count, places: &[Place]| GroupRule {
            group_id: rule.name.clone(),
            id: format!("{role}s"),
            role: role.into(),
            count,
            label_constraints: Vec::from_iter(places.iter().map(|place| Constraint {
                key: place.level.clone(),
                op: "in".into(),
                values: place.values.clone(),
            })),
            ..defaults.rule()
        };
        let voters = if rule.replicas > 0 {
            rule.replicas
        } else {
            defaults.replicas
        };
        let mut rules = vec![part("voter", voters, &rule.stores)];
        rules.extend(
            (rule.learners > 0).then(|| part("learner", rule.learners, &rule.learner_stores)),
        );
        Self {
            group_id: rule.name.clone(),
            group_index: 1,
            group_override: true,
            rules,
        }
    }

    /// Returns the name of a unit's yadkv rule.
    fn name(&self) -> String {
        match (self.group_id.as_str(), &self.rules[..]) {
            (DEFAULT_GROUP, [only]) => format!("{DEFAULT_GROUP}-{}", only.id),
            _ => self.group_id.clone(),
        }
    }

    /// Returns whether a unit is applied after the default rule, and overrides it.
    pub(super) fn replaces_default(&self) -> bool {
        match (self.group_id.as_str(), &self.rules[..]) {
            (DEFAULT_GROUP, [only]) => {
                only.r#override && (only.index, only.id.as_str()) > (0, DEFAULT_RULE)
            }
            (id, _) => self.group_override && (self.group_index, id) > (0, DEFAULT_GROUP),
        }
    }

    /// Translates a unit, or says why yadkv cannot express it.
    pub(super) fn to_rule(&self, defaults: &Defaults<'_>) -> Result<Rule, String> {
        let mut rule = Rule {
            name: self.name(),
            ..Rule::default()
        };
        for (number, one) in self.rules.iter().enumerate() {
            let named = |reason: &str| format!("rule {}/{}: {reason}", self.group_id, one.id);
            let places = one.places(defaults).map_err(named)?;
            let key =
                |digits| hex::decode(digits).map_err(|_| named("its keys must be hexadecimal"));
            let range = (key(&one.start_key)?.into(), key(&one.end_key)?.into());
            if number > 0
                && (range != (rule.start_key, rule.end_key)
                    || one.r#override
                    || self.rules[0].r#override)
            {
                return Err(named(
                    "the rules of a group must have the same range, and must not override each other",
                ));
            }
            (rule.start_key, rule.end_key) = range;
            match one.role.as_str() {
                "voter" if rule.replicas == 0 => {
                    rule.replicas = one.count;
                    rule.stores = places;
                }
                "learner" if rule.learners == 0 => {
                    rule.learners = one.count;
                    rule.learner_stores = places;
                }
                _ => {
                    return Err(named(
                        "a group may have one voter rule and one learner rule; `yadkv ctl rule set --leaders` places leaders",
                    ));
                }
            }
        }
        if self.replaces_default() != (rule.replicas > 0) {
            return Err(format!(
                "group {}: a voter rule must replace the default rule, and nothing else may. Give its group group_override and a group_index above 0, or in the group pd give the rule override and an index above 0",
                self.group_id
            ));
        }
        // The keys are in the rule already, and a restore may move them to another keyspace.
        let mut origin = self.clone();
        origin
            .rules
            .iter_mut()
            .for_each(|one| (one.start_key, one.end_key) = Default::default());
        rule.origin = serde_json::to_string(&origin).map_err(|error| error.to_string())?;
        Ok(rule)
    }
}

impl GroupRule {
    fn places(&self, defaults: &Defaults<'_>) -> Result<Vec<Place>, &'static str> {
        let place = |one: &Constraint| match one.op.as_str() {
            "in" => Ok(Place {
                level: one.key.clone(),
                values: one.values.clone(),
            }),
            _ => Err("the only supported op is \"in\""),
        };
        match () {
            () if self.id.is_empty() || self.count == 0 => Err("it needs an id and a count"),
            () if self.is_witness => Err("witnesses are not supported"),
            () if !self.isolation_level.is_empty() => Err(
                "isolation_level is not supported, because a repair takes priority over isolation",
            ),
            () if !self.location_labels.is_empty() && self.location_labels != defaults.levels => {
                Err("location_labels must be absent or those of the cluster")
            }
            () => self.label_constraints.iter().map(place).collect(),
        }
    }
}

/// Divides groups into units, by the names of their yadkv rules. The default rule must be there and unchanged.
pub(super) fn units(
    groups: &BTreeMap<String, Group>,
    defaults: &Defaults<'_>,
) -> Result<BTreeMap<String, Group>, String> {
    let mut own = groups.get(DEFAULT_GROUP).cloned().unwrap_or_default();
    let default = own
        .rules
        .iter()
        .position(|one| one.id == DEFAULT_RULE)
        .map(|at| own.rules.remove(at));
    let default = default.map(|mut rule| {
        if rule.location_labels.is_empty() {
            rule.location_labels = defaults.levels.to_vec();
        }
        rule
    });
    if default != Some(defaults.rule()) || own.group_override || own.group_index != 0 {
        return Err("the rule pd/default and its group cannot change: set max-replicas or location-labels, or override the rule".into());
    }
    let singles = own.rules.into_iter().map(|rule| Group {
        rules: vec![rule],
        ..Group::named(DEFAULT_GROUP)
    });
    let others = groups
        .values()
        .filter(|group| group.group_id != DEFAULT_GROUP && !group.rules.is_empty());
    let mut units = BTreeMap::new();
    for unit in singles.chain(others.cloned()) {
        if let Some(other) = units.insert(unit.name(), unit) {
            return Err(format!(
                "two rules or groups would be named {}: use another id",
                other.name()
            ));
        }
    }
    Ok(units)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    const DEFAULTS: Defaults<'_> = Defaults {
        replicas: 3,
        levels: &[],
    };

    fn bundle() -> Value {
        let zone = |name| json!([{ "key": "zone", "op": "in", "values": [name] }]);
        json!({ "group_id": "shop", "group_index": 100, "group_override": true, "rules": [
            { "id": "main", "start_key": "61", "end_key": "7a", "role": "voter", "count": 5, "label_constraints": zone("a") },
            { "id": "far", "start_key": "61", "end_key": "7a", "role": "learner", "count": 1, "label_constraints": zone("b") },
        ] })
    }

    fn translate(group: Value) -> Result<Rule, String> {
        serde_json::from_value::<Group>(group)
            .unwrap()
            .to_rule(&DEFAULTS)
    }

    #[test]
    fn a_group_comes_back_as_it_was_sent() {
        let mut rule = translate(bundle()).unwrap();
        assert_eq!(
            (
                &rule.name[..],
                &rule.end_key[..],
                rule.replicas,
                rule.learners
            ),
            ("shop", &b"z"[..], 5, 1)
        );
        assert_eq!(
            [&rule.stores[0].values[0], &rule.learner_stores[0].values[0]],
            ["a", "b"]
        );
        assert_eq!(
            Group::of(&rule, &DEFAULTS),
            serde_json::from_value(bundle()).unwrap()
        );
        // A rule from `yadkv ctl` survives being loaded and saved.
        rule.origin.clear();
        let saved = Group::of(&rule, &DEFAULTS).to_rule(&DEFAULTS).unwrap();
        assert_eq!(
            Rule {
                origin: String::new(),
                ..saved
            },
            rule
        );
    }

    #[test]
    fn what_cannot_be_expressed_is_refused() {
        for (pointer, field, value) in [
            ("", "group_override", json!(false)),
            ("", "group_index", json!(-1)),
            ("/rules/0", "role", json!("leader")),
            ("/rules/1", "role", json!("voter")),
            ("/rules/1", "end_key", json!("7b")),
            ("/rules/1", "override", json!(true)),
            ("/rules/0", "start_key", json!("a")),
            ("/rules/0", "count", json!(0)),
            ("/rules/0", "is_witness", json!(true)),
            ("/rules/0", "isolation_level", json!("zone")),
            ("/rules/0", "location_labels", json!(["room"])),
            ("/rules/0/label_constraints/0", "op", json!("notIn")),
        ] {
            let mut group = bundle();
            group.pointer_mut(pointer).unwrap()[field] = value;
            assert!(translate(group).is_err(), "{pointer}/{field}");
        }
    }

    #[test]
    fn a_rule_of_the_default_group_overrides_or_adds_learners() {
        let single = |role, overrides, index| {
            let rule = json!({ "id": "a", "role": role, "count": 1, "override": overrides, "index": index });
            translate(json!({ "group_id": "pd", "rules": [rule] }))
                .map(|rule| (rule.name, rule.replicas, rule.learners))
                .ok()
        };
        assert_eq!(single("voter", true, 1), Some(("pd-a".into(), 1, 0)));
        assert_eq!(single("learner", false, 0), Some(("pd-a".into(), 0, 1)));
        assert_eq!(
            [
                single("voter", true, 0),
                single("voter", false, 1),
                single("learner", true, 1)
            ],
            [None, None, None]
        );
    }
}
