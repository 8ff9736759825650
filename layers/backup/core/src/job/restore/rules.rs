//! Restores placement rules and cluster-wide settings.
//!
//! Neither is worth failing a restore for, because the new cluster may have another topology. What is
//! not applied is listed in the job's notes.

use super::plan::Plan;
use crate::error::{Error, Result};
use crate::job::claim::Claim;
use crate::job::metadata::cluster_metadata;
use bytes::Bytes;
use yadkv_proto::backuppb::RestoreSpec;
use yadkv_proto::codec;
use yadkv_proto::key::KeyRange;
use yadkv_proto::storagepb::Rule;
use yadkv_proto::yadkvpb::{
    SetRuleRequest, SetRuleResponse, ShareSettingsRequest, ShareSettingsResponse,
};

pub(super) async fn apply(claim: &Claim, spec: &RestoreSpec, plan: &Plan) -> Result<()> {
    let is_whole = spec
        .selection
        .as_ref()
        .is_none_or(|selection| selection.is_all());
    // The settings come first, because they define the labels that rules can use.
    apply_settings(claim, spec.settings, is_whole, plan).await?;
    if plan.range != KeyRange::default() {
        return Ok(());
    }
    let existing = cluster_metadata(&claim.client)
        .await?
        .metadata
        .unwrap_or_default()
        .rules;
    let ids: Vec<_> = plan
        .keyspaces
        .iter()
        .filter_map(|one| Some((one.source.id, one.id?)))
        .collect();
    for rule in &plan.metadata.rules {
        let refusal = match translate(rule, &ids, is_whole) {
            Some(rule) if existing.contains(&rule) => continue,
            Some(rule) if existing.iter().any(|other| other.name == rule.name) => {
                "the cluster has another rule of that name".into()
            }
            Some(rule) => match set_rule(claim, rule).await {
                Err(Error::Refused(reason)) => reason,
                other => {
                    other?;
                    continue;
                }
            },
            None if is_whole => "it spans keyspaces whose ids have changed".into(),
            None => continue,
        };
        claim.warn(format!(
            "placement rule {} is not restored: {refusal}",
            rule.name
        ));
    }
    Ok(())
}

async fn set_rule(claim: &Claim, rule: Rule) -> Result<()> {
    let request = |header| {
        SetRuleRequest {
            header,
            rule: Some(rule.clone()),
            anyway: false,
        }
        .into()
    };
    let _: SetRuleResponse = claim.client.admin().ask("set rule", request).await?;
    Ok(())
}

async fn apply_settings(
    claim: &Claim,
    is_requested: bool,
    is_whole: bool,
    plan: &Plan,
) -> Result<()> {
    let settings = &plan.metadata.settings;
    if is_requested && !settings.is_empty() {
        let request = |header| {
            ShareSettingsRequest {
                header,
                settings: settings.clone(),
            }
            .into()
        };
        let admin = claim.client.admin();
        let shared = admin
            .ask::<ShareSettingsResponse>("set settings", request)
            .await;
        match shared.map_err(Error::from) {
            // The old keys are deleted by now, and every retry would be refused too.
            Err(Error::Refused(reason)) => {
                claim.warn(format!("the settings are not restored: {reason}"))
            }
            shared => drop(shared?),
        }
    } else if is_whole {
        for setting in settings {
            claim.note(format!(
                "setting {} = {} is not restored without --settings",
                setting.name, setting.value
            ));
        }
    }
    Ok(())
}

/// Moves a rule to its keyspace's new id. `ids` has the old and the new id of each restored keyspace. A
/// rule that is not inside one of them is kept only if the whole cluster is restored under the old ids.
fn translate(rule: &Rule, ids: &[(u32, u32)], is_whole: bool) -> Option<Rule> {
    let range = KeyRange::new(rule.start_key.clone(), rule.end_key.clone());
    for (mode, (old, new)) in ids.iter().flat_map(|ids| [(b'r', ids), (b'x', ids)]) {
        let keyspace = codec::keyspace(mode, u16::try_from(*old).ok()?);
        if keyspace.covers(&range) {
            return Some(Rule {
                start_key: with_id(&range.start, *new)?,
                end_key: with_id(&range.end, new + u32::from(range.end == keyspace.end))?,
                ..rule.clone()
            });
        }
    }
    let is_v2 =
        |mode| codec::keyspaces(mode).overlaps(&range) && !range.covers(&codec::keyspaces(mode));
    let depends_on_ids = is_v2(b'r') || is_v2(b'x');
    (is_whole && (!depends_on_ids || ids.iter().all(|(old, new)| old == new))).then(|| rule.clone())
}

/// Replaces the keyspace id in a routing key.
fn with_id(key: &[u8], id: u32) -> Option<Bytes> {
    let mut key = codec::decode(key).ok()?.to_vec();
    key.get_mut(1..4)?.copy_from_slice(&id.to_be_bytes()[1..]);
    Some(codec::encode(&key))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rule(start: &str, end: &str) -> Rule {
        let key = |key: &str| {
            if key.is_empty() {
                Bytes::new()
            } else {
                codec::encode(key.as_bytes())
            }
        };
        Rule {
            start_key: key(start),
            end_key: key(end),
            ..Rule::default()
        }
    }

    #[test]
    fn a_rule_follows_its_keyspace() {
        let moved =
            |start, end, is_whole| translate(&rule(start, end), &[(0, 0), (1, 7)], is_whole);
        assert_eq!(
            moved("r\0\0\x01", "r\0\0\x02", false),
            Some(rule("r\0\0\x07", "r\0\0\x08"))
        );
        assert_eq!(
            moved("x\0\0\x01a", "x\0\0\x01b", false),
            Some(rule("x\0\0\x07a", "x\0\0\x07b"))
        );
        assert_eq!(
            moved("r\0\0\0", "r\0\0\x02", true),
            None,
            "it spans two keyspaces"
        );
        assert_eq!(moved("", "", true), Some(rule("", "")));
        assert_eq!(moved("", "", false), None);
    }
}
