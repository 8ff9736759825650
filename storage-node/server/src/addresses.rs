//! The addresses that a store advertises through PD.

use crate::config::Config;
use std::net::SocketAddr;
use yadkv_settings::address;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Addresses {
    /// The address for clients and other stores.
    pub clients: String,
    /// The HTTP status address, or empty if there is none.
    pub status: String,
}

impl Addresses {
    /// Derives the addresses from the settings and the bound sockets. A wildcard status address
    /// takes the host of the client address. The error names the setting to fix.
    pub fn of(
        config: &Config,
        bound: SocketAddr,
        status: Option<SocketAddr>,
    ) -> Result<Self, String> {
        let advertised = &config.store.advertise_addr;
        let clients = address::advertised("store", advertised, &bound.to_string())
            .map_err(|error| error.to_string())?;
        let host = clients
            .rsplit_once(':')
            .map_or(&clients[..], |(host, _)| host);
        let status = match status {
            None => String::new(),
            Some(status) if status.ip().is_unspecified() => format!("{host}:{}", status.port()),
            Some(status) => status.to_string(),
        };
        Ok(Self { clients, status })
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn of(advertised: &str, bound: &str, status: Option<&str>) -> Result<Addresses, String> {
        let mut config = Config::default();
        config.store.advertise_addr = advertised.into();
        let status = status.map(|status| status.parse().unwrap());
        Addresses::of(&config, bound.parse().unwrap(), status)
    }

    #[test]
    fn wildcard_address_is_never_advertised() {
        let cases = [
            (
                "",
                "10.0.0.1:20160",
                Some("10.0.0.2:9"),
                "10.0.0.1:20160",
                "10.0.0.2:9",
            ),
            (
                "",
                "10.0.0.1:20160",
                Some("0.0.0.0:9"),
                "10.0.0.1:20160",
                "10.0.0.1:9",
            ),
            (
                "db1:7",
                "0.0.0.0:20160",
                Some("0.0.0.0:9"),
                "db1:7",
                "db1:9",
            ),
            ("db1:7", "0.0.0.0:20160", Some("[::]:9"), "db1:7", "db1:9"),
            ("", "[::1]:20160", Some("[::]:9"), "[::1]:20160", "[::1]:9"),
            ("db1:7", "0.0.0.0:20160", None, "db1:7", ""),
        ];
        for (advertised, bound, listens, clients, status) in cases {
            let expected = Addresses {
                clients: clients.into(),
                status: status.into(),
            };
            assert_eq!(of(advertised, bound, listens), Ok(expected));
        }
        let rejected = of("", "0.0.0.0:20160", None).unwrap_err();
        assert!(rejected.contains("store.advertise_addr"), "{rejected}");
    }
}
