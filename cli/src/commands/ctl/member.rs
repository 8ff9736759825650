//! `yadkv ctl member`: lists PD members and changes PD's membership online, through
//! `/pd/api/v1/members`.

use super::pd_api::{self, MEMBERS};
use crate::connection::Endpoints;
use crate::error::CliResult;
use crate::output::notice;
use anyhow::anyhow;
use clap::Subcommand;
use hyper::Method;
use serde_json::{Value, json};
use yadkv_admin_api::member::{Member, Members};
use yadkv_util::host_and_port;

/// Subcommands of `ctl member`. A member is identified by id, name or address.
#[derive(Debug, Subcommand)]
pub(super) enum MemberAction {
    /// List the PD members.
    List,
    /// Promote a caught-up PD learner, started with `yadkv pd --join`, to voter.
    Add {
        /// Specify the member's id, name or address.
        member: String,
    },
    /// Remove a PD member permanently, whether or not it is running.
    Remove {
        /// Specify the member's id, name or address.
        member: String,
    },
    /// Replace a PD member with a learner started with `yadkv pd --join`, or readmit the same
    /// member after it restarted with an empty data directory.
    Replace {
        /// Specify the member's id, name or address.
        member: String,
        /// Choose the replacement if there are several learners.
        #[arg(long)]
        by: Option<String>,
    },
    /// Transfer PD leadership to a member.
    Lead {
        /// Specify the member's id, name or address.
        member: String,
    },
}

pub(super) async fn run(pd: &Endpoints, action: Option<&MemberAction>) -> CliResult<Vec<Value>> {
    let members = pd_api::members(pd).await?;
    let id = |named: &str| id(&members, named);
    let (ordered, member, method, path) = match action {
        None | Some(MemberAction::List) => {
            if members.leader.is_none() {
                notice!(
                    "yadkv: no member that responds knows a leader, so this list may be out of date"
                );
            }
            return Ok(list(&members));
        }
        Some(MemberAction::Add { member }) => {
            let id = id(member)?;
            ("add", id, Method::POST, format!("{MEMBERS}/id/{id}/add"))
        }
        Some(MemberAction::Remove { member }) => {
            let id = id(member)?;
            ("remove", id, Method::DELETE, format!("{MEMBERS}/id/{id}"))
        }
        Some(MemberAction::Replace { member, by }) => {
            let member = id(member)?;
            let by = by.as_deref().map(id).transpose()?;
            let by = by.map_or(String::new(), |by| format!("?by={by}"));
            let path = format!("{MEMBERS}/id/{member}/replace{by}");
            ("replace", member, Method::POST, path)
        }
        Some(MemberAction::Lead { member }) => {
            let id = id(member)?;
            let path = format!("/pd/api/v1/leader/transfer/{id}");
            ("lead", id, Method::POST, path)
        }
    };
    pd_api::execute(pd, method, &path).await?;
    Ok(vec![json!({ "member": member, "ordered": ordered })])
}

fn list(members: &Members) -> Vec<Value> {
    let leader = members.leader.as_ref().map(|leader| leader.member_id);
    let row = |member: &Member| {
        json!({
            "id": member.member_id,
            "name": member.name,
            "client_urls": member.client_urls,
            "leader": Some(member.member_id) == leader,
            "votes": !member.is_learner,
        })
    };
    members.members.iter().map(row).collect()
}

/// Resolves a member's id, name or address to its id.
fn id(members: &Members, named: &str) -> CliResult<u64> {
    let is_named = |member: &&Member| {
        let url = member.client_url().unwrap_or_default();
        member.member_id.to_string() == named
            || member.name == named
            || host_and_port(url) == host_and_port(named)
    };
    let member = members.members.iter().find(is_named);
    let none = || {
        anyhow!(
            "there is no member {named}: `yadkv ctl member` lists them; start a new member first with `yadkv pd --join`"
        )
    };
    member.map(|member| member.member_id).ok_or_else(none)
}
