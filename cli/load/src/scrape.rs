//! Reads figures from the concatenated metrics pages of all stores.

/// Returns the values of a series. Its name must be followed by a space.
pub(crate) fn values(pages: &str, series: &str) -> impl Iterator<Item = f64> {
    let values = pages
        .lines()
        .filter_map(move |line| line.strip_prefix(series));
    values.filter_map(|value| value.parse().ok())
}
