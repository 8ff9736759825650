//! The tokens whose life was extended, because they are in use.
//!
//! A row extends some tokens to one time. The first later row that is written after that time replaces it.

use super::token::TokenId;
use crate::ids::Position;
use crate::proto::frontpb::TokenUses;
use std::collections::BTreeMap;
use std::sync::Arc;

#[derive(Clone, Default)]
pub(super) struct Uses {
    until_ms: BTreeMap<TokenId, u64>,
    /// The tokens of each row, by its end and its position.
    rows: BTreeMap<(u64, Position), Arc<[u64]>>,
}

impl Uses {
    /// Returns the time until which a token is extended, or zero.
    pub(super) fn until_ms(&self, token: TokenId) -> u64 {
        self.until_ms.get(&token).copied().unwrap_or(0)
    }

    /// Returns the number of extensions that have not ended.
    pub(super) fn count_at(&self, now_ms: u64) -> usize {
        let live = self
            .rows
            .range((now_ms.saturating_add(1), Position::default())..);
        live.map(|(_, tokens)| tokens.len()).sum()
    }

    /// Applies a row, and returns the positions of those that it replaces.
    pub(super) fn apply(&mut self, position: Position, uses: &TokenUses) -> Vec<Position> {
        let mut replaced = Vec::new();
        while let Some(oldest) = self.rows.first_entry()
            && oldest.key().0 <= uses.now_ms
        {
            let ((_, position), tokens) = oldest.remove_entry();
            for token in tokens.iter().copied().map(TokenId) {
                if self.until_ms(token) <= uses.now_ms {
                    self.until_ms.remove(&token);
                }
            }
            replaced.push(position);
        }
        for token in &uses.tokens {
            let until_ms = self.until_ms.entry(TokenId(*token)).or_default();
            *until_ms = uses.until_ms.max(*until_ms);
        }
        self.rows
            .insert((uses.until_ms, position), uses.tokens[..].into());
        replaced
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_goes_once_it_has_ended_and_takes_only_the_ended_tokens_with_it() {
        let mut uses = Uses::default();
        let mut apply = |position, tokens: &[u64], now_ms| {
            let row = TokenUses {
                tokens: tokens.to_vec(),
                until_ms: now_ms + 10,
                now_ms,
            };
            uses.apply(Position(position), &row)
        };
        assert_eq!(apply(1, &[7, 8], 0), []);
        assert_eq!(apply(2, &[7], 9), []);
        assert_eq!(apply(3, &[9], 10), [Position(1)]);
        assert_eq!(
            [7, 8, 9].map(|token| uses.until_ms(TokenId(token))),
            [19, 0, 20]
        );
        assert_eq!([18, 19, 20].map(|now_ms| uses.count_at(now_ms)), [2, 1, 0]);
    }
}
