//! The store topology, and the isolation of replicas across failure domains.
//!
//! ```text
//!           zone   rack   host    location labels (`schedule.levels`), widest first
//! store 1   a      3      h7      `store.labels`; the host defaults to that of the address
//! store 2   a      4      h9      shares only zone a with store 1
//! ```
//!
//! Labels are hierarchical: stores in different zones share no rack or host, whatever their names.
//! If either store lacks a label, that level is skipped.

use crate::config::LEVELS_MAX;
use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use yadkv_proto::id::StoreId;
use yadkv_proto::metapb::Store;

/// The label that defaults to the host in a store's address.
const HOST: &str = "host";

#[derive(Clone, Debug, Default)]
pub struct Topology {
    levels: Vec<String>,
    /// Each store's interned label value at each level; 0 means unknown.
    stores: BTreeMap<StoreId, Vec<u32>>,
    /// The interned values, numbered from 1.
    values: Vec<String>,
}

/// The number of replica pairs that share a failure domain at each level, widest first. It compares
/// lexicographically, and lower is better.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Colocation([u32; LEVELS_MAX]);

impl Topology {
    pub fn new<'a>(stores: impl Iterator<Item = &'a Store>, levels: &[String]) -> Self {
        let mut numbers: BTreeMap<&str, u32> = BTreeMap::new();
        let mut topology = Self {
            levels: levels.to_vec(),
            ..Self::default()
        };
        for store in stores {
            let number = |level: &String| {
                let value = label_value(store, level)?;
                let next = numbers.len() as u32 + 1;
                Some(*numbers.entry(value).or_insert(next))
            };
            let numbers = levels.iter().map(number).map(Option::unwrap_or_default);
            topology.stores.insert(StoreId(store.id), numbers.collect());
        }
        let mut values: Vec<_> = numbers.into_iter().collect();
        values.sort_by_key(|(_, number)| *number);
        topology.values = values.into_iter().map(|(value, _)| value.into()).collect();
        topology
    }

    /// Returns the levels that two stores share, down to the first at which they differ.
    fn shared(&self, one: StoreId, other: StoreId) -> impl Iterator<Item = usize> + '_ {
        let values = |id| self.stores.get(&id).map_or(&[][..], Vec::as_slice);
        let both = values(one).iter().zip(values(other)).enumerate();
        let same = both.take_while(|(_, (one, other))| one == other || **one == 0 || **other == 0);
        same.filter(|(_, (one, other))| one == other && **one > 0)
            .map(|(level, _)| level)
    }

    pub fn colocation(&self, stores: &[StoreId]) -> Colocation {
        let mut pairs = [0; LEVELS_MAX];
        for (at, one) in stores.iter().enumerate() {
            for other in &stores[at + 1..] {
                for level in self.shared(*one, *other) {
                    pairs[level] += 1;
                }
            }
        }
        Colocation(pairs)
    }

    /// Returns the first pair of stores that share a failure domain at the widest level.
    pub fn closest(&self, stores: &[StoreId]) -> Option<SharedDomain<'_>> {
        let pairs = stores.iter().enumerate();
        let pairs =
            pairs.flat_map(|(at, one)| stores[at + 1..].iter().map(move |other| (*one, *other)));
        let shared =
            pairs.filter_map(|(one, other)| Some((self.shared(one, other).next()?, one, other)));
        let (level, one, other) = shared.min()?;
        let number = self.stores.get(&one)?[level];
        Some(SharedDomain {
            level: &self.levels[level],
            value: &self.values[number as usize - 1],
            stores: (one, other),
        })
    }
}

/// Two stores in the same failure domain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SharedDomain<'a> {
    level: &'a str,
    value: &'a str,
    stores: (StoreId, StoreId),
}

impl fmt::Display for SharedDomain<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (one, other) = self.stores;
        write!(
            f,
            "stores {} and {} share {} {}",
            one.0, other.0, self.level, self.value
        )
    }
}

pub(super) fn label_value<'a>(store: &'a Store, level: &str) -> Option<&'a str> {
    let mut labels = store.labels.iter();
    let label = labels.find(|label| label.key == level);
    let host = || (level == HOST).then(|| host_of(&store.address))?;
    label.map(|label| label.value.as_str()).or_else(host)
}

/// Returns the host of an address. All loopback addresses count as one host.
fn host_of(address: &str) -> Option<&str> {
    let (host, _) = address.rsplit_once(':')?;
    let ip = host.trim_matches(['[', ']']).parse::<IpAddr>();
    Some(match ip {
        Ok(ip) if ip.is_loopback() => "localhost",
        _ => host,
    })
}

/// Checks that each label of a store is a location label and occurs once.
pub fn check_labels(store: &Store, levels: &[String]) -> Result<(), String> {
    for (at, label) in store.labels.iter().enumerate() {
        let name = &label.key;
        let value = &label.value;
        if !levels.contains(name) {
            return Err(format!(
                "store {} has the label {name}={value}, but the cluster's location labels are \
                 {}: correct store.labels on the store, or schedule.levels on PD",
                store.id,
                levels.join(", ")
            ));
        }
        let earlier = store.labels[..at]
            .iter()
            .find(|earlier| earlier.key == *name);
        if let Some(earlier) = earlier {
            return Err(format!(
                "store {} has the labels {name}={} and {name}={value}: remove one",
                store.id, earlier.value
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use yadkv_proto::metapb::StoreLabel;

    fn levels() -> Vec<String> {
        ["zone", "rack", "host"].map(String::from).to_vec()
    }

    /// Builds a store from labels such as `zone=a,rack=3`.
    fn store(id: u64, labels: &str, address: &str) -> Store {
        let label = |label: &str| {
            let (key, value) = label.split_once('=').expect("invariant: a label");
            StoreLabel {
                key: key.into(),
                value: value.into(),
            }
        };
        let labels = labels.split(',').filter(|label| !label.is_empty());
        Store {
            id,
            address: address.into(),
            labels: labels.map(label).collect(),
            ..Store::default()
        }
    }

    fn colocation(stores: &[(&str, &str)]) -> Vec<u32> {
        let ids = (1..).map(StoreId).take(stores.len()).collect::<Vec<_>>();
        let stores = stores.iter().zip(1..);
        let stores: Vec<_> = stores
            .map(|((labels, address), id)| store(id, labels, address))
            .collect();
        Topology::new(stores.iter(), &levels()).colocation(&ids).0[..3].to_vec()
    }

    #[test]
    fn shared_domains_are_counted_per_level() {
        let far = [
            ("zone=a,rack=1", "x:1"),
            ("zone=b,rack=1", "x:2"),
            ("zone=c", "x:3"),
        ];
        assert_eq!(
            colocation(&far),
            [0, 0, 0],
            "rack 1 of a is not rack 1 of b"
        );
        let near = [
            ("zone=a,rack=1", "x:1"),
            ("zone=a,rack=2", "y:1"),
            ("zone=c", "z:1"),
        ];
        assert_eq!(colocation(&near), [1, 0, 0]);
        let both = [("zone=a,rack=1", "x:1"), ("zone=a,rack=1", "y:1")];
        assert_eq!(colocation(&both), [1, 1, 0]);
        let rack = [("rack=1", "x:1"), ("rack=1", "y:1"), ("rack=2", "y:2")];
        assert_eq!(colocation(&rack), [0, 1, 0]);
    }

    #[test]
    fn without_labels_the_host_of_the_address_counts() {
        assert_eq!(
            colocation(&[("", "x:1"), ("", "x:2"), ("", "y:1")]),
            [0, 0, 1]
        );
        assert_eq!(
            colocation(&[("", "127.0.0.1:1"), ("", "127.9.0.7:1"), ("", "[::1]:1")]),
            [0, 0, 3],
            "one machine"
        );
        assert_eq!(
            colocation(&[("", "x:1"), ("zone=a", "x:2")]),
            [0, 0, 1],
            "only one is labelled"
        );
        assert_eq!(
            colocation(&[("host=p", "x:1"), ("host=q", "x:2")]),
            [0, 0, 0],
            "a label overrides the address"
        );
    }

    #[test]
    fn the_closest_pair_is_named() {
        let stores = [
            store(1, "zone=a", "x:1"),
            store(2, "zone=b", "y:1"),
            store(3, "zone=b", "y:2"),
        ];
        let topology = Topology::new(stores.iter(), &levels());
        let closest = topology.closest(&[StoreId(1), StoreId(2), StoreId(3)]);
        let message = closest.map(|shared| shared.to_string());
        assert_eq!(message.as_deref(), Some("stores 2 and 3 share zone b"));
        assert_eq!(
            topology.closest(&[StoreId(1), StoreId(2), StoreId(9)]),
            None
        );
    }

    #[test]
    fn unknown_and_duplicate_labels_are_rejected() {
        assert_eq!(
            check_labels(&store(1, "zone=a,host=b", "x:1"), &levels()),
            Ok(())
        );
        for (labels, expected) in [
            ("zon=a", "location labels are zone, rack, host"),
            ("zone=a,zone=b", "zone=a and zone=b"),
        ] {
            let refused = check_labels(&store(1, labels, "x:1"), &levels());
            assert!(
                refused.is_err_and(|reason| reason.contains(expected)),
                "{labels}"
            );
        }
    }
}
