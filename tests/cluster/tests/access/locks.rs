//! Read-only and narrow clients get past locks that they may not resolve, and cannot touch them.

use futures::TryStreamExt;
use tonic::transport::Channel;
use yadkv_client::{Client, ScanOptions};
use yadkv_proto::kvrpcpb::{self as kv, ApiVersion, Context};
use yadkv_proto::tikvpb::tikv_client::TikvClient;
use yadkv_test_kit::access::Secured;
use yadkv_test_kit::certificates::NODE;
use yadkv_test_kit::regions::{locate, wire_key};

const DEAD_TTL_MS: u64 = 1;
const ALIVE_TTL_MS: u64 = 600_000;

/// Sends the steps of transactions by hand, to the leader of the only transactional region.
struct Leader<'a> {
    cluster: &'a Secured,
    node: Client,
}

impl Leader<'_> {
    async fn connect(&self, principal: &str) -> (TikvClient<Channel>, Option<Box<Context>>) {
        let (region, peer) = locate(&self.node.admin(), "a").await;
        let place = (0..3)
            .find(|place| self.cluster.store_id(*place) == peer.store_id)
            .unwrap();
        let context = Context {
            region_id: region.id,
            region_epoch: region.region_epoch,
            peer: Some(peer),
            api_version: ApiVersion::V2.into(),
            ..Context::default()
        };
        (
            TikvClient::new(
                self.cluster
                    .channel(principal, self.cluster.stores[place].address()),
            ),
            Some(context.into()),
        )
    }

    async fn ts(&self) -> u64 {
        self.node.timestamp().await.unwrap().version()
    }

    /// Locks keys with the value "new", and returns the start timestamp. The first key is the primary.
    async fn prewrite(&self, keys: &[&str], lock_ttl: u64, use_async_commit: bool) -> u64 {
        let ((mut store, context), start_version) = (self.connect(NODE).await, self.ts().await);
        let put = |key: &&str| kv::Mutation {
            key: wire_key(key),
            value: "new".into(),
            ..Default::default()
        };
        let request = kv::PrewriteRequest {
            context,
            mutations: keys.iter().map(put).collect(),
            primary_lock: wire_key(keys[0]),
            secondaries: keys[1..]
                .iter()
                .filter(|_| use_async_commit)
                .map(|key| wire_key(key))
                .collect(),
            min_commit_ts: start_version + 1,
            start_version,
            lock_ttl,
            use_async_commit,
            ..Default::default()
        };
        let response = store.kv_prewrite(request).await.unwrap().into_inner();
        assert!(
            response.region_error.is_none() && response.errors.is_empty(),
            "{response:?}"
        );
        start_version
    }

    async fn commit(
        &self,
        key: &str,
        start_version: u64,
        commit_version: u64,
    ) -> kv::CommitResponse {
        let (mut store, context) = self.connect(NODE).await;
        let request = kv::CommitRequest {
            context,
            keys: vec![wire_key(key)],
            start_version,
            commit_version,
            ..Default::default()
        };
        store.kv_commit(request).await.unwrap().into_inner()
    }

    /// Returns the keys of the locks that a principal sees.
    async fn locks(&self, principal: &str, limit: u32) -> Vec<String> {
        let ((mut store, context), max_version) = (self.connect(principal).await, self.ts().await);
        let response = store
            .kv_scan_lock(kv::ScanLockRequest {
                context,
                max_version,
                limit,
                ..Default::default()
            })
            .await;
        let response = response.unwrap().into_inner();
        assert_eq!(response.region_error, None);
        response
            .locks
            .iter()
            .map(|lock| String::from_utf8_lossy(&lock.key[4..]).into_owned())
            .collect()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_store_resolves_the_locks_that_a_client_may_not() {
    let grants = [
        "access grant reader read --keyspace DEFAULT",
        "access grant narrow write --keyspace DEFAULT --prefix n/",
    ];
    let cluster = Secured::start(
        &[
            "schedule.balance_leaders=false",
            "schedule.balance_load=false",
        ],
        &grants,
    );
    let leader = Leader {
        cluster: &cluster,
        node: cluster.connect(NODE, "DEFAULT").await,
    };
    let (reader, narrow) = (
        cluster.connect("reader", "DEFAULT").await,
        cluster.connect("narrow", "DEFAULT").await,
    );
    let snapshot = async |client: &Client| {
        client
            .transactions()
            .snapshot(client.timestamp().await.unwrap())
    };

    leader
        .prewrite(&["a/aborted", "n/aborted"], DEAD_TTL_MS, false)
        .await;
    let start = leader
        .prewrite(&["a/committed", "n/committed"], DEAD_TTL_MS, false)
        .await;
    assert_eq!(
        leader
            .commit("a/committed", start, leader.ts().await)
            .await
            .error,
        None
    );
    leader
        .prewrite(&["a/async", "n/async"], DEAD_TTL_MS, true)
        .await;
    let alive = leader
        .prewrite(&["a/alive", "n/alive"], ALIVE_TTL_MS, false)
        .await;
    let early_commit = leader.ts().await;
    let pairs: Vec<_> = snapshot(&reader)
        .await
        .scan("n/", "", ScanOptions::default())
        .try_collect()
        .await
        .unwrap();
    assert_eq!(
        Vec::from_iter(pairs.iter().map(|pair| &pair.key)),
        ["n/async", "n/committed"]
    );
    // The reader has passed the live transaction, which must therefore commit later.
    assert_eq!(snapshot(&narrow).await.get("n/alive").await.unwrap(), None);
    assert!(
        leader
            .commit("a/alive", alive, early_commit)
            .await
            .error
            .unwrap()
            .commit_ts_expired
            .is_some()
    );

    leader
        .prewrite(&["a/blocking", "n/blocking"], DEAD_TTL_MS, false)
        .await;
    let transaction = narrow.transactions().begin().await.unwrap();
    transaction.put("n/blocking", "mine").unwrap();
    transaction.commit().await.unwrap();

    // The commands that cover a region skip foreign locks, and a page is still full.
    let own = leader.prewrite(&["n/own"], ALIVE_TTL_MS, false).await;
    assert_eq!(leader.locks("narrow", 1).await, ["n/own"]);
    assert_eq!(leader.locks("reader", 0).await, [""; 0]);
    for principal in ["reader", "narrow"] {
        let (mut store, context) = leader.connect(principal).await;
        let txn_infos = [alive, own]
            .map(|txn| kv::TxnInfo {
                txn,
                ..Default::default()
            })
            .into();
        let response = store
            .kv_resolve_lock(kv::ResolveLockRequest {
                context,
                txn_infos,
                ..Default::default()
            })
            .await;
        assert_eq!(
            response.unwrap().into_inner(),
            kv::ResolveLockResponse::default()
        );
        let left = leader.locks(NODE, 0).await;
        let has = |key: &str| left.iter().any(|one| one == key);
        assert!(
            has("a/alive") && has("n/alive") && has("n/own") == (principal == "reader"),
            "{left:?}"
        );
    }
}
