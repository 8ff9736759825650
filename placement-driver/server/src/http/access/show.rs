//! The JSON forms of the policy's parts.

use serde_json::{Value, json};
use std::collections::BTreeMap;
use yadkv_proto::accesspb::change::Action;
use yadkv_proto::accesspb::{Change, Grant, Mode, Role, Token};

type Names = BTreeMap<u32, String>;

pub(super) fn mode(mode: Mode) -> String {
    mode.as_str_name()
        .trim_start_matches("MODE_")
        .to_ascii_lowercase()
}

fn keyspace(id: u32, names: &Names) -> String {
    names
        .get(&id)
        .cloned()
        .unwrap_or_else(|| format!("deleted keyspace {id}"))
}

/// The prefix is null for a role without keys, and the keyspace also in API V1.
pub(super) fn grant(grant: &Grant, names: &Names) -> Value {
    json!({
        "principal": grant.principal,
        "role": grant.role().as_str_name().trim_start_matches("ROLE_").to_ascii_lowercase(),
        "keyspace": grant.keyspace.map(|id| keyspace(id, names)),
        "prefix": matches!(grant.role(), Role::Read | Role::Write).then(|| hex::encode(&grant.prefix)),
    })
}

pub(super) fn token(token: &Token) -> Value {
    json!({ "principal": token.principal, "expires_at": token.expires_ms / 1000 })
}

pub(super) fn change(change: &Change, names: &Names) -> Value {
    let (action, mut shown) = match &change.action {
        Some(Action::Grant(one)) => ("grant", grant(one, names)),
        Some(Action::Revoke(one)) => ("revoke", grant(one, names)),
        Some(Action::RevokeCertificate(one)) => {
            ("revoke-certificate", json!({ "fingerprint": one }))
        }
        Some(Action::ReinstateCertificate(one)) => {
            ("reinstate-certificate", json!({ "fingerprint": one }))
        }
        Some(Action::AddToken(one)) => ("token", token(one)),
        Some(Action::RevokeTokens(principal)) => {
            ("revoke-tokens", json!({ "principal": principal }))
        }
        Some(Action::SetMode(set)) => ("mode", json!({ "mode": mode(set.mode()) })),
        Some(Action::Confirm(_)) => ("confirm", json!({})),
        Some(Action::Revert(_)) => ("revert", json!({})),
        Some(Action::SetQuota(quota)) => (
            "quota",
            json!({ "keyspace": keyspace(quota.keyspace, names), "storage": quota.storage_bytes, "rate": quota.rate }),
        ),
        None => ("unknown", json!({})),
    };
    (shown["at"], shown["author"]) = ((change.now_ms / 1000).into(), change.author.as_str().into());
    shown["action"] = action.into();
    shown
}
