//! Normalizes the addresses of servers, which users write with or without a scheme.

/// Returns the `host:port` of an address or URL.
pub fn host_and_port(address: &str) -> &str {
    let address = address.trim();
    let stripped = ["http://", "https://"]
        .iter()
        .find_map(|scheme| address.strip_prefix(scheme));
    stripped.unwrap_or(address).trim_end_matches('/')
}

/// Returns whether an address is a URL that promises TLS. Whoever has no TLS must refuse it.
pub fn needs_tls(address: &str) -> bool {
    address.trim().starts_with("https://")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_scheme_and_trailing_slashes_are_removed() {
        for address in ["pd:2379", " pd:2379 ", "http://pd:2379", "https://pd:2379/"] {
            assert_eq!(host_and_port(address), "pd:2379", "{address}");
        }
    }
}
