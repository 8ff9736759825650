//! State that is keyed by a value which the client chooses: a timestamp or a job id.

use super::{BLOG, SHOP, Tenants, key, local_job, prewrite};
use crate::access::assert_fails;
use bytes::Bytes;
use yadkv_client::Client;
use yadkv_proto::backuppb::{Job, JobState, Window};
use yadkv_proto::kvrpcpb as kv;
use yadkv_test_kit::certificates::NODE;
use yadkv_test_kit::poll::wait_for;

impl Tenants {
    /// Leaves an async-commit transaction of `shop` with a given timestamp, and waits until the store has ended it.
    async fn leave_async_commit(&self, own: Bytes, start_ts: u64, is_complete: bool) {
        let missing = Bytes::from([&own[..], b"-missing"].concat());
        let request = kv::PrewriteRequest {
            use_async_commit: true,
            secondaries: if is_complete {
                Vec::new()
            } else {
                vec![missing]
            },
            ..prewrite(std::slice::from_ref(&own), start_ts)
        };
        self.prewrite(&self.shop, request).await;
        wait_for("the store resolves the lock", async || {
            let version = self.ts().await;
            let get = |context| kv::GetRequest {
                context,
                key: own.clone(),
                version,
                ..Default::default()
            };
            let response: kv::GetResponse = self.send(&self.shop, &own, get).await;
            response.error.is_none().then_some(())
        })
        .await;
    }

    async fn commit(&self, keys: &[Bytes], start_version: u64) {
        let commit_version = self.ts().await;
        let commit = |context| kv::CommitRequest {
            context,
            keys: keys.to_vec(),
            start_version,
            commit_version,
            ..Default::default()
        };
        let response: kv::CommitResponse = self.send(&self.blog, &keys[0], commit).await;
        assert_eq!((response.region_error, response.error), (None, None));
    }

    /// Locks a key pessimistically, and returns the error if that fails.
    async fn lock(
        &self,
        client: &Client,
        key: &Bytes,
        primary: &Bytes,
        start_version: u64,
    ) -> Option<kv::KeyError> {
        let for_update_ts = self.ts().await;
        let lock = |context| kv::PessimisticLockRequest {
            context,
            mutations: vec![kv::Mutation {
                op: kv::Op::PessimisticLock.into(),
                key: key.clone(),
                ..Default::default()
            }],
            primary_lock: primary.clone(),
            start_version,
            for_update_ts,
            lock_ttl: 600_000,
            wait_timeout: 1000,
            ..Default::default()
        };
        let mut response: kv::PessimisticLockResponse = self.send(client, key, lock).await;
        assert_eq!(response.region_error, None);
        response.errors.pop()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_status_from_another_keyspace_decides_no_lock() {
    let tenants = Tenants::start(&[], &["access grant reader read --keyspace blog"]).await;
    // One store resolves the locks of both tenants.
    let (_, of_shop) = tenants.route(&key(SHOP, "a")).await;
    let (_, of_blog) = tenants.route(&key(BLOG, "a")).await;
    let store = of_shop.peer.unwrap().store_id;
    tenants
        .cluster
        .transfer_leader(&of_blog.region_id.to_string(), &store.to_string());
    let reader = tenants.cluster.connect("reader", "blog").await;

    for (names, is_committed) in [(["a", "b"], true), (["c", "d"], false)] {
        let (keys, start_ts) = (names.map(|name| key(BLOG, name)), tenants.ts().await);
        tenants
            .prewrite(&tenants.blog, prewrite(&keys, start_ts))
            .await;
        if is_committed {
            tenants.commit(&keys[..1], start_ts).await;
        }
        tenants
            .leave_async_commit(key(SHOP, names[0]), start_ts, !is_committed)
            .await;
        let snapshot = reader
            .transactions()
            .snapshot(reader.timestamp().await.unwrap());
        for name in names {
            assert_eq!(
                snapshot.get(name).await.unwrap().is_some(),
                is_committed,
                "{name}"
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn resolving_a_region_spares_another_prefix_with_the_same_timestamp() {
    let grants = [
        "access grant blog write --keyspace DEFAULT --prefix blog/",
        "access grant shop write --keyspace DEFAULT --prefix shop/",
    ];
    let tenants = Tenants::start(&[], &grants).await;
    let (keys, start_ts) = ([key(0, "blog/a"), key(0, "blog/b")], tenants.ts().await);
    let alive = kv::PrewriteRequest {
        lock_ttl: 600_000,
        ..prewrite(&keys, start_ts)
    };
    tenants.prewrite(&tenants.blog, alive).await;
    // The store resolves the locks of a large transaction in the whole region.
    let own = [key(0, "shop/a"), key(0, "shop/b")];
    let large = kv::PrewriteRequest {
        use_async_commit: true,
        secondaries: vec![own[1].clone(), key(0, "shop/missing")],
        txn_size: 1000,
        ..prewrite(&own, start_ts)
    };
    tenants.prewrite(&tenants.shop, large).await;
    let shop = tenants.cluster.connect("shop", "DEFAULT").await;
    let snapshot = shop
        .transactions()
        .snapshot(shop.timestamp().await.unwrap());
    assert_eq!(snapshot.get("shop/b").await.unwrap(), None);
    tenants.commit(&keys, start_ts).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn waits_with_foreign_timestamps_make_no_deadlock() {
    let tenants = Tenants::start(&[], &[]).await;
    let Tenants { shop, blog, .. } = &tenants;
    let (older, younger) = (tenants.ts().await, tenants.ts().await);
    let [a, b, c] = ["a", "b", "c"].map(|name| key(BLOG, name));
    let own = key(SHOP, "own");
    assert_eq!(tenants.lock(blog, &a, &a, older).await, None);
    assert_eq!(tenants.lock(blog, &b, &b, younger).await, None);
    assert_eq!(tenants.lock(shop, &own, &own, younger).await, None);
    for _ in 0..3 {
        let (victim, hostile) = tokio::join!(
            tenants.lock(blog, &a, &b, younger),
            tenants.lock(shop, &own, &own, older)
        );
        for error in [victim, hostile] {
            assert!(error.as_ref().unwrap().locked.is_some(), "{error:?}");
        }
    }

    // A real cycle is found, although one transaction has another primary key by now, as in client-go.
    wait_for("the deadlock is found", async || {
        let (victim, _) = tokio::join!(
            tenants.lock(blog, &a, &b, younger),
            tenants.lock(blog, &b, &c, older)
        );
        victim.unwrap().deadlock
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tenants_job_records_affect_nobody_else() {
    let tenants = Tenants::start(&[], &["access grant reader read --keyspace shop"]).await;
    let cluster = &tenants.cluster;
    let reader = cluster.connect("reader", "shop").await;
    let backup = format!(
        "backup create --local --to {}",
        cluster.folder.path().join("backups").display()
    );
    cluster.run_as(NODE, &backup).unwrap();

    let save = async |job| reader.admin().save_job(job).await;
    let of_admin = tenants.allocate_id(&tenants.node).await;
    for id in [of_admin, of_admin + 1000] {
        assert_fails(save(local_job(id)).await, "has not allocated");
    }
    let window = Window {
        gap: true,
        continuous: true,
        to_ts: tenants.ts().await,
        ..Window::default()
    };
    for _ in 0..120 {
        let ended = Job {
            state: JobState::Failed.into(),
            windows: vec![window.clone()],
            ..local_job(tenants.allocate_id(&reader).await)
        };
        save(ended).await.unwrap();
    }
    let mut open = 0;
    for _ in 0..20 {
        let id = tenants.allocate_id(&reader).await;
        open += usize::from(save(local_job(id)).await.is_ok());
    }
    assert_eq!(open, 4);

    let of_blog = local_job(tenants.allocate_id(&tenants.blog).await);
    tenants.blog.admin().save_job(of_blog).await.unwrap();
    cluster.run_as(NODE, &backup).unwrap();
    let jobs = tenants.node.admin().jobs().await.unwrap();
    assert_eq!(
        jobs.iter().filter(|job| job.principal.is_empty()).count(),
        2
    );
    let findings = cluster.yadkv(&["ctl", "--pd", &cluster.pd(), "doctor"]);
    let findings = String::from_utf8_lossy(&findings.stdout);
    assert!(
        findings.contains("the newest backup") && !findings.contains("gap"),
        "{findings}"
    );
}
