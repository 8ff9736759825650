//! `yadkv ctl access`: shows and changes the access policy through PD's `/pd/api/v1/access`.

mod certificate;
mod move_grants;
mod show;
mod unauthenticated;

use super::{pd_api, propagation};
use crate::connection::Endpoints;
use crate::error::CliResult;
use crate::table::{Output, amended, date_time, optional};
use crate::text::unescape;
use clap::{Args, Subcommand};
use hyper::Method;
use serde_json::{Value, json};
use std::time::Duration;
use yadkv_admin_api::Verbatim;
use yadkv_admin_api::access::{ChangeBody, Changed, GrantBody, Policy};
use yadkv_util::host_and_port;

const PATH: &str = "/pd/api/v1/access";

#[derive(Debug, Subcommand)]
pub(super) enum AccessAction {
    /// Show the mode, the grants, the tokens and the revoked certificates. This is the default.
    List,
    /// Give a role to a principal, which is the name in a client certificate: usually its URI or common name.
    Grant(GrantArgs),
    /// Take a grant away, and wait until the servers enforce that.
    Revoke(GrantArgs),
    /// Give all grants of one principal to others, and then take them from it.
    Move {
        /// Specify the principal that has the grants.
        from: String,
        /// Specify the principals that get them.
        #[arg(required = true)]
        to: Vec<String>,
    },
    /// Show what a principal may do, and why it has been refused.
    Explain(show::ExplainArgs),
    /// List the requests that the servers have refused since they started, or would refuse in audit mode.
    Refusals,
    /// Switch access control off, to audit mode, or to enforcement.
    Mode {
        /// Select the mode. Audit mode allows everything, and records what enforcement would refuse.
        #[arg(value_parser = ["off", "audit", "enforce"])]
        mode: String,
        /// Enforce as a trial: return to the previous mode unless `confirm` follows within this time, at most 1h.
        #[arg(long, value_name = "DURATION", value_parser = humantime::parse_duration)]
        confirm_within: Option<Duration>,
    },
    /// Make a trial of enforcement permanent.
    Confirm,
    /// Issue a token with a principal's grants, for the console and the HTTP API.
    Token {
        /// Specify the principal.
        principal: String,
        /// Set the time until the token expires, at most 30 days.
        #[arg(long, value_name = "DURATION", default_value = "8h", value_parser = humantime::parse_duration)]
        ttl: Duration,
        /// Revoke all tokens of the principal instead.
        #[arg(long, conflicts_with = "ttl")]
        revoke: bool,
    },
    /// Refuse one certificate, such as a stolen one, while its principal keeps its grants.
    RevokeCertificate {
        /// Specify the certificate's PEM file or its SHA-256 fingerprint.
        certificate: String,
        /// Accept the certificate again instead.
        #[arg(long)]
        undo: bool,
    },
    /// Show the last 1,000 changes of the policy, and their authors.
    Log,
}

#[derive(Args, Debug)]
pub(super) struct GrantArgs {
    /// Specify the principal.
    principal: String,
    /// Select the role. Write includes read, barrier allows GC barriers of up to 24 hours, and etcd admits to the fronts of a keyspace.
    #[arg(value_parser = ["admin", "operator", "read", "write", "barrier", "etcd"])]
    role: String,
    /// Apply read, write or etcd to this keyspace. Without it, read and write apply to the API V1 key space.
    #[arg(long, value_name = "NAME")]
    keyspace: Option<String>,
    /// Limit read or write to the keys with this prefix, in which \xNN is a byte.
    #[arg(long)]
    prefix: Option<String>,
}

pub(super) async fn run(pd: &Endpoints, action: Option<&AccessAction>) -> CliResult<Output> {
    let (body, done) = match action.unwrap_or(&AccessAction::List) {
        AccessAction::List => return show::policy(pd).await,
        AccessAction::Explain(args) => return show::explanation(pd, args).await,
        AccessAction::Refusals => return show::refusals(pd).await,
        AccessAction::Move { from, to } => return move_grants::run(pd, from, to).await,
        AccessAction::Log => return show::log(pd).await,
        AccessAction::Grant(grant) => grant.change(ChangeBody::Grant, "now has")?,
        AccessAction::Revoke(grant) => grant.change(ChangeBody::Revoke, "no longer has")?,
        AccessAction::Mode {
            mode,
            confirm_within,
        } => {
            let body = ChangeBody::Mode {
                mode: mode.clone(),
                confirm_within_s: confirm_within.map(|time| time.as_secs()),
            };
            let row = change(pd, &body).await?.row;
            let policy: Policy = pd_api::get(pd, PATH).await?;
            let mut row = amended(
                &row,
                json!({ "mode": policy.mode, "reverts_at": policy.reverts_at }),
            );
            let mut lines = vec![show::mode(&policy.mode, policy.reverts_at)];
            if policy.mode == "enforce" {
                let warnings = unauthenticated::warnings(pd, &policy).await?;
                lines.extend(warnings.iter().map(|warning| format!("warning: {warning}")));
                row = amended(&row, json!({ "warnings": warnings }));
            }
            return Ok(Output::both(vec![row], lines));
        }
        AccessAction::Confirm => (ChangeBody::Confirm {}, "enforcement is permanent".into()),
        AccessAction::Token {
            principal,
            ttl,
            revoke: false,
        } => return token(pd, principal, *ttl).await,
        AccessAction::Token { principal, .. } => (
            ChangeBody::RevokeTokens {
                principal: principal.clone(),
            },
            format!("{principal:?} has no tokens"),
        ),
        AccessAction::RevokeCertificate {
            certificate,
            undo: false,
        } => {
            return certificate::revoke(pd, certificate).await;
        }
        AccessAction::RevokeCertificate { certificate, .. } => {
            return certificate::reinstate(pd, certificate).await;
        }
    };
    Ok(Output::both(vec![change(pd, &body).await?.row], vec![done]))
}

/// The result of a change.
struct Outcome {
    response: Verbatim<Changed>,
    /// The response, with the servers that lack the change as `unconfirmed`.
    row: Value,
}

/// Changes the policy, and waits for the servers.
async fn change(pd: &Endpoints, body: &ChangeBody) -> CliResult<Outcome> {
    let response = pd_api::send(pd, Method::POST, PATH, body).await?;
    let unconfirmed = propagation::wait(pd).await?;
    let row = amended(&response, json!({ "unconfirmed": unconfirmed }));
    Ok(Outcome { response, row })
}

impl GrantArgs {
    /// Returns the request, and the line that reports its success.
    fn change(
        &self,
        action: fn(GrantBody) -> ChangeBody,
        verb: &str,
    ) -> CliResult<(ChangeBody, String)> {
        let prefix = self.prefix.as_deref().map(unescape).transpose()?;
        let has_keys = matches!(self.role.as_str(), "read" | "write");
        let grant = GrantBody {
            principal: self.principal.clone(),
            role: self.role.clone(),
            keyspace: self.keyspace.clone(),
            prefix: prefix.or(has_keys.then(Vec::new)).map(hex::encode),
        };
        let keys = show::keys(grant.keyspace.as_deref(), grant.prefix.as_deref());
        let done = format!(
            "{:?} {verb} {}",
            self.principal,
            show::role(&self.role, keys)
        );
        Ok((action(grant), done))
    }
}

async fn token(pd: &Endpoints, principal: &str, ttl: Duration) -> CliResult<Output> {
    let body = ChangeBody::Token {
        principal: principal.into(),
        ttl_s: ttl.as_secs(),
    };
    let Outcome { response, row } = change(pd, &body).await?;
    let scheme = if pd.files.is_some() { "https" } else { "http" };
    let (token, address) = (
        optional(response.token.as_ref()),
        host_and_port(pd.list().next().unwrap_or_default()),
    );
    let lines = vec![
        format!("token    {token}"),
        format!("expires  {}", date_time(response.expires_at)),
        format!("console  {scheme}://{address}/#token={token}"),
    ];
    Ok(Output::both(vec![row], lines))
}
