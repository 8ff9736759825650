//! Chooses the listen addresses of a playground's servers.
//!
//! PD member `i` listens on port `P + 2i`. Store `i` listens on `S + 2i`, with its status port at
//! `S + 2i + 1`, and etcd front `i` on `E + 2i`. By default `P` is 2379, `S` is 20160 and `E` is 12379. With
//! `--port-base N` they are N, N + 100 and N + 200.
//!
//! With N = 0 the operating system picks the ports, and `yadkv_load::ports` reserves them for a
//! minute. A child whose port is taken reports that itself.

use crate::error::{CliResult, Context};
use anyhow::anyhow;
use yadkv_load::ports::reserve;

const HOST: &str = "127.0.0.1";
const PD_BASE: u16 = 2379;
const STORE_BASE: u16 = 20160;
const STORE_OFFSET: u16 = 100;
const FRONT_BASE: u16 = 12379;
const FRONT_OFFSET: u16 = 200;

#[derive(Debug)]
pub(crate) struct Ports {
    pub(crate) pds: Vec<String>,
    /// The service address and status address of each store.
    pub(crate) stores: Vec<(String, String)>,
}

/// Returns the addresses of the etcd fronts.
pub(crate) fn of_fronts(base: Option<u16>, count: u16) -> CliResult<Vec<String>> {
    let address = |number: u16| match base {
        Some(0) => Ok(reserve().context("no free port")?.to_string()),
        Some(base) => at(base, FRONT_OFFSET + 2 * number),
        None => at(FRONT_BASE, 2 * number),
    };
    (0..count).map(address).collect()
}

fn at(base: u16, offset: u16) -> CliResult<String> {
    let port = base.checked_add(offset).ok_or_else(too_high)?;
    Ok(format!("{HOST}:{port}"))
}

impl Ports {
    pub(crate) fn choose(base: Option<u16>, pds: u16, stores: u16) -> CliResult<Self> {
        if base == Some(0) {
            return Self::from_system(pds, stores);
        }
        let (pd_base, store_base) = match base {
            None => (PD_BASE, STORE_BASE),
            Some(base) => (base, base.checked_add(STORE_OFFSET).ok_or_else(too_high)?),
        };
        let pds = (0..pds)
            .map(|number| at(pd_base, 2 * number))
            .collect::<CliResult<_>>()?;
        let stores = (0..stores)
            .map(|number| Ok((at(store_base, 2 * number)?, at(store_base, 2 * number + 1)?)))
            .collect::<CliResult<_>>()?;
        Ok(Self { pds, stores })
    }

    fn from_system(pds: u16, stores: u16) -> CliResult<Self> {
        let next = || -> CliResult<String> { Ok(reserve().context("no free port")?.to_string()) };
        let pds = (0..pds).map(|_| next()).collect::<CliResult<_>>()?;
        let stores = (0..stores)
            .map(|_| Ok((next()?, next()?)))
            .collect::<CliResult<_>>()?;
        Ok(Self { pds, stores })
    }
}

fn too_high() -> anyhow::Error {
    anyhow!("--port-base is too high: the last port would be above 65535")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_follow_the_documented_pattern() {
        let ports = Ports::choose(None, 3, 3).expect("fits");
        assert_eq!(
            ports.pds,
            ["127.0.0.1:2379", "127.0.0.1:2381", "127.0.0.1:2383"]
        );
        assert_eq!(
            ports.stores[2],
            ("127.0.0.1:20164".into(), "127.0.0.1:20165".into())
        );
        let ports = Ports::choose(Some(5000), 1, 1).expect("fits");
        assert_eq!(
            (ports.pds[0].as_str(), ports.stores[0].0.as_str()),
            ("127.0.0.1:5000", "127.0.0.1:5100")
        );
        assert!(Ports::choose(Some(65_500), 1, 1).is_err());
        let fronts = of_fronts(Some(5000), 2).expect("fits");
        assert_eq!(fronts, ["127.0.0.1:5200", "127.0.0.1:5202"]);
        assert_eq!(of_fronts(None, 1).expect("fits"), ["127.0.0.1:12379"]);
    }
}
