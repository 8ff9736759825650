//! The profiling endpoints behind `yadkv ctl profile`, served on a store's status port and on PD's
//! port. By default only local clients may use them.
//!
//! | endpoint | response |
//! |---|---|
//! | `GET /debug/pprof/profile?seconds=10&frequency=99&format=pprof` | A [`cpu`] profile for `pprof`, or a flame graph with `format=svg`. |
//! | `GET /debug/pprof/heap?seconds=10` | A [`heap`] profile for `pprof`: allocations made in the interval and still live at its end. |
//!
//! A profile lasts 1 to 60 seconds and runs to completion even if the client disconnects. Only one
//! of each kind runs at a time, and a concurrent request gets 429. Invalid parameters get 400 with
//! the allowed values.

mod cpu;
mod flame;
mod heap;

use axum::Router;
use axum::extract::{Query, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use std::collections::BTreeMap;
use std::future::Future;
use std::ops::RangeInclusive;
use std::sync::Arc;
use tokio::sync::Semaphore;

const SECONDS: RangeInclusive<u64> = 1..=60;
const SECONDS_DEFAULT: u64 = 10;

/// Permits that allow one profile of each kind at a time.
#[derive(Clone)]
struct Profiles {
    cpu: Arc<Semaphore>,
    heap: Arc<Semaphore>,
}

/// The media type and body of a response.
type Profile = (&'static str, Vec<u8>);
type HttpError = (StatusCode, String);

/// Returns the endpoints. They are expensive, so the caller must restrict who may use them.
pub fn routes() -> Router {
    Router::new()
        .route("/debug/pprof/profile", get(cpu_profile))
        .route("/debug/pprof/heap", get(heap_profile))
        .with_state(Profiles {
            cpu: Arc::new(Semaphore::new(1)),
            heap: Arc::new(Semaphore::new(1)),
        })
}

async fn cpu_profile(
    State(profiles): State<Profiles>,
    Query(query): Query<Parameters>,
) -> Response {
    response(run_exclusive(profiles.cpu, cpu::ProfileRequest::read(&query), cpu::take).await)
}

async fn heap_profile(
    State(profiles): State<Profiles>,
    Query(query): Query<Parameters>,
) -> Response {
    let request = reject_unknown(&query, &["seconds"]).and_then(|()| seconds(&query));
    response(run_exclusive(profiles.heap, request, heap::take).await)
}

/// Collects a profile unless another of its kind is running. A separate task completes it even if
/// the request is cancelled.
async fn run_exclusive<W, F>(
    kind: Arc<Semaphore>,
    request: Result<W, String>,
    take: impl FnOnce(W) -> F,
) -> Result<Profile, HttpError>
where
    F: Future<Output = Result<Profile, HttpError>> + Send + 'static,
{
    let request = request.map_err(|reason| (StatusCode::BAD_REQUEST, reason))?;
    let Ok(run_exclusive) = kind.try_acquire_owned() else {
        let reason = "another profile of this kind is running: retry when it has finished";
        return Err((StatusCode::TOO_MANY_REQUESTS, reason.into()));
    };
    let taking = take(request);
    let taken = tokio::spawn(async move {
        let _alone = run_exclusive;
        taking.await
    });
    taken.await.map_err(internal)?
}

fn internal(error: impl ToString) -> HttpError {
    (StatusCode::INTERNAL_SERVER_ERROR, error.to_string())
}

fn response(taken: Result<Profile, HttpError>) -> Response {
    match taken {
        Ok((kind, content)) => ([(header::CONTENT_TYPE, kind)], content).into_response(),
        Err((code, reason)) => (code, reason + "\n").into_response(),
    }
}

type Parameters = BTreeMap<String, String>;

/// Rejects parameters that are not in `known`.
fn reject_unknown(query: &Parameters, known: &[&str]) -> Result<(), String> {
    match query.keys().find(|name| !known.contains(&name.as_str())) {
        None => Ok(()),
        Some(name) => {
            let known = known.join(", ");
            Err(format!(
                "{name} is not a parameter of this endpoint: use {known}"
            ))
        }
    }
}

fn number(
    query: &Parameters,
    name: &str,
    default: u64,
    range: RangeInclusive<u64>,
) -> Result<u64, String> {
    let Some(written) = query.get(name) else {
        return Ok(default);
    };
    let number = written.parse().ok();
    number
        .filter(|number| range.contains(number))
        .ok_or_else(|| {
            let (min, max) = (range.start(), range.end());
            format!("{name} = {written} is not allowed: use {min} to {max}")
        })
}

fn seconds(query: &Parameters) -> Result<u64, String> {
    number(query, "seconds", SECONDS_DEFAULT, SECONDS)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn concurrent_profile_is_rejected() {
        let kind = Arc::new(Semaphore::new(1));
        let (end, ended) = tokio::sync::oneshot::channel::<()>();
        let first = tokio::spawn(run_exclusive(kind.clone(), Ok(()), |()| async {
            let _ = ended.await;
            Ok(("text/plain", vec![1]))
        }));
        while kind.available_permits() > 0 {
            tokio::task::yield_now().await;
        }
        let take = |()| async { Ok(("text/plain", vec![2])) };
        let (code, reason) = run_exclusive(kind.clone(), Ok(()), take).await.unwrap_err();
        assert_eq!(code, StatusCode::TOO_MANY_REQUESTS, "{reason}");
        // The profile keeps running after its client disconnects.
        first.abort();
        assert!(first.await.is_err());
        assert_eq!(kind.available_permits(), 0);
        end.send(()).unwrap();
        while kind.available_permits() == 0 {
            tokio::task::yield_now().await;
        }
        assert_eq!(run_exclusive(kind, Ok(()), take).await.unwrap().1, [2]);
    }

    #[test]
    fn errors_list_the_allowed_parameters() {
        let query = |text: &str| -> Parameters {
            let pairs = text.split('&').filter_map(|pair| pair.split_once('='));
            pairs
                .map(|(name, value)| (name.into(), value.into()))
                .collect()
        };
        let request = |text| cpu::ProfileRequest::read(&query(text));
        for (text, reason) in [
            ("seconds=0", "seconds = 0 is not allowed: use 1 to 60"),
            ("seconds=61", "seconds = 61 is not allowed: use 1 to 60"),
            ("seconds=ten", "seconds = ten is not allowed: use 1 to 60"),
            (
                "frequency=5000",
                "frequency = 5000 is not allowed: use 1 to 1000",
            ),
            (
                "format=png",
                "format = png is not allowed: use pprof or svg",
            ),
            (
                "second=1",
                "second is not a parameter of this endpoint: use seconds, frequency, format",
            ),
        ] {
            assert_eq!(request(text).unwrap_err(), reason);
        }
        let request = request("seconds=1&format=svg").unwrap();
        assert_eq!((request.seconds, request.frequency), (1, 99));
    }
}
