//! The policy and the keyspaces, compiled for the request path.

use crate::rights::{Refusal, Requirement, Rights};
use prost::Message;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;
use xxhash_rust::xxh3::Xxh3;
use yadkv_proto::accesspb::{Grant, Mode, Policy, Quota, Role, Token};
use yadkv_proto::keyspacepb::KeyspaceState;
use yadkv_proto::placementpb::KeyspaceRecord;

/// The most bytes of a key that a message shows.
const KEY_BYTES_SHOWN: usize = 64;

/// The proof of a caller's identity.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Credential {
    /// A certificate with a node's name, or anything on a server that has no node names.
    Node,
    /// A certificate with this fingerprint.
    Certificate(Arc<str>),
    /// A token with this hash.
    Token(Arc<str>),
}

/// An immutable version of the policy.
#[derive(Debug)]
pub struct Table {
    mode: Mode,
    digest: u64,
    rights: BTreeMap<String, Arc<Rights>>,
    node: Arc<Rights>,
    ungranted: Arc<Rights>,
    revoked: Arc<Rights>,
    revoked_certificates: BTreeSet<String>,
    /// The tokens by hash.
    tokens: BTreeMap<String, Token>,
    keyspaces: BTreeMap<u32, KeyspaceRecord>,
    /// The keyspaces that are not enabled.
    closed: BTreeSet<u32>,
    /// The keyspaces to which only etcd fronts may write.
    of_fronts: BTreeSet<u32>,
    quotas: BTreeMap<u32, Quota>,
}

impl Table {
    pub fn new<'a>(
        policy: &Policy,
        keyspaces: impl IntoIterator<Item = &'a KeyspaceRecord> + Clone,
    ) -> Self {
        let mut grants = BTreeMap::<_, Vec<&Grant>>::new();
        for grant in &policy.grants {
            grants.entry(&grant.principal).or_default().push(grant);
        }
        let compile =
            |(name, grants): (&String, Vec<_>)| (name.clone(), Rights::of(&grants).into());
        let digest = Self::digest_of(policy, keyspaces.clone());
        let keyspaces = BTreeMap::from_iter(keyspaces.into_iter().map(|one| (one.id, one.clone())));
        let closed = keyspaces
            .values()
            .filter(|one| one.state() != KeyspaceState::Enabled);
        let of_fronts = keyspaces.values().filter(|one| one.is_etcd);
        Self {
            // The getter would read a later release's mode as `Off`.
            mode: Mode::try_from(policy.mode).unwrap_or(Mode::Enforce),
            digest,
            rights: grants.into_iter().map(compile).collect(),
            node: Rights::node().into(),
            ungranted: Arc::default(),
            revoked: Rights::revoked().into(),
            revoked_certificates: policy.revoked.iter().cloned().collect(),
            tokens: policy
                .tokens
                .iter()
                .map(|token| (token.hash.clone(), token.clone()))
                .collect(),
            closed: closed.map(|one| one.id).collect(),
            of_fronts: of_fronts.map(|one| one.id).collect(),
            keyspaces,
            quotas: policy
                .quotas
                .iter()
                .map(|quota| (quota.keyspace, *quota))
                .collect(),
        }
    }

    /// Returns a number that is equal on all servers with the same policy and keyspaces, in name order.
    pub fn digest_of<'a>(
        policy: &Policy,
        keyspaces: impl IntoIterator<Item = &'a KeyspaceRecord>,
    ) -> u64 {
        let mut hasher = Xxh3::new();
        hasher.update(&policy.encode_length_delimited_to_vec());
        for keyspace in keyspaces {
            hasher.update(&keyspace.encode_length_delimited_to_vec());
        }
        hasher.digest()
    }

    pub fn digest(&self) -> u64 {
        self.digest
    }

    pub fn mode(&self) -> Mode {
        self.mode
    }

    pub fn rights(&self, principal: &str, credential: &Credential) -> &Arc<Rights> {
        match credential {
            Credential::Node => &self.node,
            Credential::Certificate(hash) if self.is_revoked(hash) => &self.revoked,
            Credential::Token(hash) if !self.tokens.contains_key(&**hash) => &self.revoked,
            _ => self.granted(principal),
        }
    }

    /// Returns what a principal's grants allow, whatever its credential is.
    pub fn granted(&self, principal: &str) -> &Arc<Rights> {
        self.rights.get(principal).unwrap_or(&self.ungranted)
    }

    /// Returns whether a principal has any grant.
    pub fn knows(&self, principal: &str) -> bool {
        self.rights.contains_key(principal)
    }

    pub fn is_revoked(&self, fingerprint: &str) -> bool {
        self.revoked_certificates.contains(fingerprint)
    }

    /// Returns the token with a hash, unless it has expired.
    pub fn token(&self, hash: &str, now_ms: u64) -> Option<&Token> {
        self.tokens
            .get(hash)
            .filter(|token| now_ms < token.expires_ms)
    }

    pub fn has_tokens(&self) -> bool {
        !self.tokens.is_empty()
    }

    pub fn has_revocations(&self) -> bool {
        !self.revoked_certificates.is_empty()
    }

    pub fn keyspaces(&self) -> impl Iterator<Item = &KeyspaceRecord> {
        self.keyspaces.values()
    }

    pub fn keyspace(&self, id: u32) -> Option<&KeyspaceRecord> {
        self.keyspaces.get(&id)
    }

    pub fn keyspace_named(&self, name: &str) -> Option<&KeyspaceRecord> {
        self.keyspaces().find(|keyspace| keyspace.name == name)
    }

    pub fn quotas(&self) -> &BTreeMap<u32, Quota> {
        &self.quotas
    }

    /// Returns whether any keyspace is closed, belongs to etcd fronts, or has a quota.
    pub fn limits_tenants(&self) -> bool {
        !self.closed.is_empty() || !self.of_fronts.is_empty() || !self.quotas.is_empty()
    }

    /// Returns the first of these keyspaces that belongs to etcd fronts.
    pub fn keyspace_of_fronts(&self, ids: RangeInclusive<u32>) -> Option<u32> {
        self.of_fronts.range(ids).next().copied()
    }

    /// Explains why clients cannot use one of these keyspaces, if that is so.
    pub fn closed_reason(&self, ids: RangeInclusive<u32>) -> Option<String> {
        let keyspace = self.keyspaces.get(self.closed.range(ids).next()?)?;
        let KeyspaceRecord { id, name, .. } = keyspace;
        Some(match keyspace.state() {
            _ if keyspace.deleted => format!("keyspace {id} has been deleted"),
            KeyspaceState::Disabled => {
                format!(
                    "keyspace {name} is disabled: an admin can run `yadkv ctl keyspace enable {name}`"
                )
            }
            state => format!(
                "keyspace {name} is {}: use another one",
                state.as_str_name()
            ),
        })
    }

    /// Names a keyspace, or the V1 key space.
    pub fn space_name(&self, keyspace: Option<u32>) -> String {
        match keyspace.map(|id| (id, self.keyspaces.get(&id))) {
            None => "the API V1 key space".into(),
            Some((_, Some(keyspace))) => format!("keyspace {}", keyspace.name),
            Some((id, None)) => format!("keyspace {id}"),
        }
    }

    /// Says what a principal lacks, without naming any key.
    pub fn lack(&self, refusal: &Refusal) -> String {
        match refusal {
            Refusal::Lacks(Requirement::Node) => "it is not in this server's tls.node_names".into(),
            Refusal::Lacks(Requirement::Barrier) => "it lacks the barrier role".into(),
            Refusal::Lacks(Requirement::Operator) => "it lacks the operator role".into(),
            Refusal::Lacks(_) => "it lacks the admin role".into(),
            Refusal::Revoked => "its certificate or token has been revoked".into(),
            Refusal::Key { role, keyspace, .. } => {
                let role = role_name(*role);
                format!("it lacks the {role} role in {}", self.space_name(*keyspace))
            }
            Refusal::Limit(reason) => (*reason).into(),
        }
    }

    /// Says what a principal lacks, and for which key. This is for admins.
    pub fn explain(&self, refusal: &Refusal) -> String {
        self.lack(refusal) + &for_key(refusal)
    }

    /// The same for the refused principal, which learns the name only of a keyspace that it knows.
    pub fn explain_to(&self, rights: &Rights, refusal: &Refusal) -> String {
        match refusal {
            Refusal::Key {
                role,
                keyspace: Some(id),
                ..
            } if !rights.knows_keyspace(*id) => {
                let role = role_name(*role);
                let key = for_key(refusal);
                format!("it lacks the {role} role in the keyspace with the id {id}{key}")
            }
            _ => self.explain(refusal),
        }
    }
}

fn role_name(role: Role) -> &'static str {
    if role == Role::Read { "read" } else { "write" }
}

/// Returns the words that name the key of a refusal, if it has one.
fn for_key(refusal: &Refusal) -> String {
    match refusal {
        Refusal::Key { key, .. } if !key.is_empty() => {
            let shown = key[..key.len().min(KEY_BYTES_SHOWN)].escape_ascii();
            format!(" for the key \"{shown}\"")
        }
        _ => String::new(),
    }
}
