//! Reads both sides again, and compares every key.

use super::source::{Pages, Source, is_compacted};
use super::target::Target;
use super::{Phase, Progress};
use crate::ids::Revision;
use crate::log::quote;
use crate::offline::CommandError;

/// The rows that one request reads back.
const READ_ROWS: usize = 1024;

fn differs(what: String) -> CommandError {
    CommandError::Refused(format!(
        "the copy differs from etcd in {what}. Check that etcd's members agree, with `etcdctl endpoint hashkv --cluster`. Then delete the keyspace, and import again"
    ))
}

/// Compares the log with etcd at a revision. Returns false if etcd compacts that revision first.
pub(super) async fn run(
    source: &dyn Source,
    target: &Target,
    revision: Revision,
    observe: &(dyn Fn(Progress) + Sync),
) -> Result<bool, CommandError> {
    let mut pages = Pages::new(Some(revision));
    let mut count = 0;
    loop {
        let page = match pages.next(source).await {
            Ok(Some(page)) => page,
            Ok(None) => break,
            Err(error) if is_compacted(&error) => return Ok(false),
            Err(error) => return Err(error.into()),
        };
        observe(pages.progress(Phase::Comparing, target.needs));
        for expected in page.kvs.chunks(READ_ROWS) {
            let stored = target.read_back(expected).await?;
            for (expected, stored) in expected.iter().zip(stored) {
                if stored.as_ref() != Some(&expected.value) {
                    return Err(differs(format!("the key \"{}\"", quote(&expected.key))));
                }
            }
        }
        count += page.kvs.len();
    }
    // The loop has shown that the log has each of etcd's keys. Only the count shows that it has no others.
    if count != target.len() {
        return Err(differs(format!(
            "the number of keys, which is {} instead of {count}",
            target.len()
        )));
    }
    Ok(true)
}
