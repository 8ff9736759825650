//! Validation of the addresses that servers advertise.
//!
//! A server may listen on a wildcard address such as `0.0.0.0`, but must not advertise it, because
//! other hosts would connect to themselves.

use std::net::IpAddr;

/// An address that cannot be advertised.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{field} = {value} is not allowed: use {allowed}")]
pub struct InvalidAddress {
    /// Dotted name of the setting.
    pub field: String,
    pub value: String,
    pub allowed: String,
}

/// Returns `advertise_addr` if it is set, and otherwise the listen address, whose port may still
/// be 0. `section` names the settings in errors.
pub fn advertised(
    section: &str,
    advertised: &str,
    listened: &str,
) -> Result<String, InvalidAddress> {
    if !advertised.is_empty() {
        return reachable(&format!("{section}.advertise_addr"), advertised);
    }
    let unusable = |allowed: String| InvalidAddress {
        field: format!("{section}.addr"),
        value: listened.to_owned(),
        allowed,
    };
    let (host, _) = split_host_port(listened).ok_or_else(|| unusable("host:port".into()))?;
    if is_wildcard(host) {
        Err(unusable(format!(
            "an address that other hosts can reach, or advertise one with --set={section}.advertise_addr=HOST:PORT"
        )))
    } else {
        Ok(listened.to_owned())
    }
}

/// Checks that an address has a non-wildcard host and a non-zero port.
pub fn reachable(field: &str, address: &str) -> Result<String, InvalidAddress> {
    let fits = |(host, port): (&str, u16)| port != 0 && !is_wildcard(host);
    if split_host_port(address).is_some_and(fits) {
        Ok(address.to_owned())
    } else {
        Err(InvalidAddress {
            field: field.to_owned(),
            value: address.to_owned(),
            allowed: "a host:port that other hosts can reach".to_owned(),
        })
    }
}

fn split_host_port(address: &str) -> Option<(&str, u16)> {
    let (host, port) = address.rsplit_once(':')?;
    let named = !host.is_empty() && !host.contains(char::is_whitespace) && !host.contains('/');
    Some((host, port.parse().ok()?)).filter(|_| named)
}

fn is_wildcard(host: &str) -> bool {
    let host = host.trim_start_matches('[').trim_end_matches(']');
    host.parse().is_ok_and(|ip: IpAddr| ip.is_unspecified())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wildcard_address_is_never_advertised() {
        for wildcard in ["0.0.0.0:2379", "[::]:2379"] {
            let refused = advertised("pd", "", wildcard).map_err(|error| error.to_string());
            let text = refused.expect_err("a wildcard is rejected");
            assert!(text.contains("--set=pd.advertise_addr=HOST:PORT"), "{text}");
            assert_eq!(advertised("pd", "db1:7", wildcard), Ok("db1:7".to_owned()));
            assert!(advertised("pd", wildcard, "db1:7").is_err());
        }
        assert_eq!(advertised("pd", "", "[::1]:0"), Ok("[::1]:0".to_owned()));
    }

    #[test]
    fn others_need_a_host_and_a_port() {
        for wrong in ["", "db1", ":7", "db1:0", "db1:x", "db 1:7", "http://db1:7"] {
            assert!(reachable("pd.members", wrong).is_err(), "{wrong}");
        }
        assert_eq!(reachable("pd.members", "db1:7"), Ok("db1:7".to_owned()));
    }
}
