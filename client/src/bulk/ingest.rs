//! Writes sorted rows into a fenced range.

use super::{SpaceClient, no_error};
use crate::error::{Error, Result};
use crate::routing::Target;
use crate::routing::expect;
use crate::routing::retry::{Effect, Failure};
use yadkv_proto::backuppb::Row;
use yadkv_proto::yadkvpb::{IngestRequest, IngestResponse};

const CALL: &str = "ingest";

impl SpaceClient {
    /// Writes rows in key order, with one request per region. Transactional rows get `start_ts`.
    /// `overwrites` is needed if a key may have another value already.
    ///
    /// A retried request can also arrive late, so write each key only once under one token.
    pub async fn ingest(
        &self,
        token: u64,
        start_ts: u64,
        mut rows: Vec<Row>,
        overwrites: bool,
    ) -> Result<()> {
        let router = &self.router;
        let keyspace = &self.router.keyspace;
        for row in &mut rows {
            row.key = keyspace.wire_key(&row.key);
        }
        // A late copy writes the same rows or has an outdated token, so every failure can be retried.
        let mut budget = router.budget(CALL, Effect::Checked).with_growing_timeout();
        let mut rest = &rows[..];
        let mut rows_max = rows.len();
        while let Some(first) = rest.first() {
            let target = Target::At(keyspace.routing_key(&first.key));
            let route = router.route(&mut budget, &target).await?;
            let end = keyspace.decode_boundary(&route.region.end_key);
            let count = rest.partition_point(|row| end.is_empty() || row.key < end);
            let count = count.clamp(1, rows_max);
            let request = |context| {
                IngestRequest {
                    context: Some(context),
                    token,
                    txn: self.space.txn,
                    start_ts,
                    overwrites,
                    rows: rest[..count].to_vec(),
                }
                .into()
            };
            match router.attempt(&mut budget, &route, request, || {}).await {
                Ok(response) => {
                    no_error(CALL, expect::<IngestResponse>(&budget, response)?.error)?;
                    rest = &rest[count..];
                    budget.renew(&router.options);
                }
                Err(Failure::Final(Error::TooLarge { .. })) if count > 1 => rows_max = count / 2,
                Err(Failure::Final(error) | Failure::Denied(error)) => return Err(error),
                Err(Failure::Retryable(retry)) => budget.backoff(retry).await?,
            }
        }
        Ok(())
    }
}
