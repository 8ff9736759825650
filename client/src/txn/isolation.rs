//! The isolation levels.

/// The guarantee that a transaction has against concurrent ones.
///
/// ```no_run
/// # async fn example(client: yadkv_client::Client) -> Result<(), yadkv_client::TransactionError> {
/// use yadkv_client::Isolation;
///
/// // One of the two stays on call, even if both try to leave concurrently.
/// let rota = client.transactions().with_isolation(Isolation::Serializable);
/// rota.retry(|transaction| async move {
///     if transaction.get("on-call/bob").await?.is_some() {
///         transaction.delete("on-call/ada")?;
///     }
///     Ok(())
/// })
/// .await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Isolation {
    /// The commit fails if a concurrent transaction has written a key that this one writes or locks. Write skew
    /// is possible.
    #[default]
    Snapshot,
    /// The commit also fails if a concurrent transaction has changed a key or a range that this one has read,
    /// unless this one only reads.
    ///
    /// A transaction with snapshot isolation can still cause write skew, so every writer of a constraint must be
    /// serializable.
    Serializable,
}
