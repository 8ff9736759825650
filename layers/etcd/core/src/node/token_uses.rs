//! Keeps a token valid for `token_ttl` after its last use, without a write for each call.
//!
//! A token gets two **margins** more than that. Once one of them has passed, its next use is recorded in the log, where
//! every front finds it. The other margin covers the time until that row is written.

use super::command::execute;
use super::shared::Node;
use crate::auth::token::TokenId;
use crate::proto::frontpb::auth_change::Kind as Change;
use crate::proto::frontpb::command::Kind;
use crate::proto::frontpb::{AuthChange, Identity, Login, TokenUses};
use crate::state::State;
use crate::tasks::until;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

/// A margin is this part of the TTL, and at least the pause plus the age that the last batch's time can have.
const MARGINS_PER_TTL: u64 = 16;
const MARGIN_MIN_MS: u64 = 1000;
/// The pause after each row, in which further uses gather.
const PAUSE: Duration = Duration::from_millis(250);
/// The tokens of one row, which even a full keyspace accepts. Further ones are recorded at their next use.
const PENDING_MAX: usize = 2000;

impl Node {
    /// Returns the end of a token that is issued or extended at a time, or zero if it has none.
    pub(crate) fn token_end_ms(&self, now_ms: u64) -> u64 {
        self.token_life_ms(2)
            .map_or(0, |life_ms| now_ms.saturating_add(life_ms))
    }

    fn token_life_ms(&self, margins: u64) -> Option<u64> {
        let ttl_ms = u64::try_from(self.config.token_ttl?.as_millis()).unwrap_or(u64::MAX);
        let margin_ms = MARGIN_MIN_MS.max(ttl_ms / MARGINS_PER_TTL);
        Some(ttl_ms.saturating_add(margins * margin_ms))
    }

    /// Notes the use of a genuine token. Returns false if it has expired.
    pub(crate) fn use_token(&self, state: &State, id: TokenId, login: &Login) -> bool {
        if login.expires_ms == 0 {
            return true;
        }
        let end_ms = login.expires_ms.max(state.policy.extended_until_ms(id));
        let left_ms = end_ms.saturating_sub(state.wall_ms());
        if left_ms == 0 {
            return false;
        }
        let is_due = self
            .token_life_ms(1)
            .is_some_and(|life_ms| left_ms < life_ms);
        if is_due {
            let mut tokens = self.used_tokens.lock();
            if tokens.len() < PENDING_MAX && tokens.insert(id) {
                self.token_used.notify(1);
            }
        }
        true
    }
}

pub(super) async fn run(node: &Node) -> Infallible {
    let identity = Arc::new(Identity::of_front());
    loop {
        let tokens = until(&node.token_used, || {
            let tokens = node.used_tokens.lock();
            (!tokens.is_empty()).then(|| tokens.clone())
        })
        .await;
        let now_ms = node.state.read().wall_ms();
        let uses = TokenUses {
            tokens: tokens.iter().map(|token| token.0).collect(),
            until_ms: node.token_end_ms(now_ms),
            now_ms,
        };
        let kind = Some(Change::TokenUses(uses));
        match execute(node, &identity, &node.own, Kind::Auth(AuthChange { kind })).await {
            Ok(_) => node
                .used_tokens
                .lock()
                .retain(|token| !tokens.contains(token)),
            Err(error) => {
                tracing::warn!(%error, "cannot record the use of tokens: trying again");
                node.runtime.sleep(20 * PAUSE).await;
            }
        }
        node.runtime.sleep(PAUSE).await;
    }
}
