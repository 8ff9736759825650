//! Values above the size limit.

use crate::{assert_fails, start, text};

#[tokio::test]
async fn a_commit_names_the_value_that_is_too_large() {
    let (_cluster, db) = start().await;
    let work = db.run(async |transaction| {
        transaction.put("a", "small")?;
        transaction.put("big", vec![0; 9_000_000])
    });
    assert_fails(work.await, "key \"big\", with 9000000 bytes");
    assert_eq!(text(&db, "a").await, None);
}
