//! The isolation levels.

/// The guarantee that a transaction has against concurrent ones.
///
/// ```no_run
/// # async fn example(client: yadkv_client::Client) -> Result<(), yadkv_client::TransactionError> {
/// use yadkv_client::Isolation;
///
/// // The report is saved even if the orders change meanwhile.
/// let reports = client.transactions().with_isolation(Isolation::Snapshot);
/// reports
///     .run(|transaction| async move {
///         let orders = transaction.get("orders").await?;
///         transaction.put("report", orders.unwrap_or_default())
///     })
///     .await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Isolation {
    /// The commit fails if a concurrent transaction has written a key that this one writes or locks. Write skew
    /// is possible.
    Snapshot,
    /// The commit also fails if a concurrent transaction has changed a key or a range that this one has read,
    /// unless this one only reads. This is the default.
    ///
    /// A transaction with snapshot isolation can still cause write skew, so every writer of a constraint must be
    /// serializable.
    #[default]
    Serializable,
}
