//! The cache against the in-memory service, with edits between pages.

use std::collections::VecDeque;
use std::time::Duration;

use async_trait::async_trait;
use enfilade_placement::{ClusterId, EnclosureId, Profile};

use super::*;
use crate::api::document::{BODY_MAX, DocumentKey};
use crate::api::level::Level;
use crate::api::memory::MemoryMetadata;
use crate::api::root::BootstrapParams;
use crate::call::{Answer, Call};
use crate::client::{Client, ClientSettings, Transport};

/// Applies the next queued edits after each page of a scan.
struct Interleaved {
    service: Arc<MemoryMetadata>,
    queued: Mutex<VecDeque<Vec<DocumentEdit>>>,
    env: Env,
}

#[async_trait]
impl Transport for Interleaved {
    fn replicas(&self) -> Vec<EnclosureId> {
        self.service.transport.replicas()
    }

    async fn call(&self, replica: EnclosureId, call: &Call, limit: Duration) -> Result<Answer> {
        let answer = self.service.transport.call(replica, call, limit).await;
        let scans = matches!(call, Call::Documents(DocumentQuery::Scan(_)));
        if let Some(edits) = scans.then(|| self.queued.lock().pop_front()).flatten() {
            let cache = DocumentCache::new(self.service.clone());
            cache.edit(&self.env, edits, None).await?.unwrap();
        }
        answer
    }
}

fn service(level: Level, env: &Env) -> Arc<MemoryMetadata> {
    let birth = BootstrapParams {
        cluster: ClusterId::new(1),
        profile: Profile::new(4, 2).unwrap(),
        volume_target: 1 << 30,
        open_volumes: 0,
        replicas: vec![EnclosureId::new(1)],
    };
    Arc::new(MemoryMetadata::born_at(birth, env.clone(), level))
}

fn key(n: u32) -> DocumentKey {
    DocumentKey::cluster("user", &format!("{n:02}"))
}

#[tokio::test(start_paused = true)]
async fn a_cluster_below_the_floor_refuses_edits_until_it_is_raised() {
    let env = Env::seeded(1);
    let service = service(Level::FIRST, &env);
    let cache = DocumentCache::new(service.clone());
    assert_eq!(cache.refresh().await.unwrap().revision(), 0);
    let edits = || vec![DocumentEdit::put(key(0), "body")];
    let error = cache.edit(&env, edits(), None).await.unwrap_err();
    assert!(error.to_string().contains("stop every process"));
    let raise = RootCommand::RaiseLevel { to: Level::FLOOR };
    let raised = service.root(RequestId::new(1), raise).await;
    raised.unwrap().unwrap();
    let documents = cache.edit(&env, edits(), None).await.unwrap().unwrap();
    assert_eq!(documents.get(&key(0)).unwrap().body, "body");
}

#[tokio::test(start_paused = true)]
async fn a_cache_older_than_the_history_reloads_a_consistent_snapshot() {
    let env = Env::seeded(2);
    let service = service(Level::FLOOR, &env);
    let writer = DocumentCache::new(service.clone());
    let write = async |edits| writer.edit(&env, edits, None).await.unwrap().unwrap();
    // One atomic edit of keys in the first and the last page, between the two.
    let between = vec![
        DocumentEdit::delete(key(1)),
        DocumentEdit::put(key(2), "changed"),
        DocumentEdit::put(key(11), "changed"),
    ];
    let transport = Interleaved {
        service,
        queued: Mutex::new([between].into()),
        env: env.clone(),
    };
    let client = Client::new(transport, env.clone(), ClientSettings::default());
    let reader = DocumentCache::new(Arc::new(client));
    let large = |n| DocumentEdit::put(key(n), vec![0; BODY_MAX]);
    write((0..12).map(large).collect()).await;
    assert_eq!(reader.refresh().await.unwrap().of_kind("user").count(), 12);

    write(vec![DocumentEdit::delete(key(0))]).await;
    write(vec![DocumentEdit::put(key(99), "churn"); 5000]).await;
    let reloaded = reader.refresh().await.unwrap();
    assert!(reloaded.get(&key(0)).is_none() && reloaded.get(&key(1)).is_none());
    assert!(reloaded == writer.refresh().await.unwrap());
    assert!(Arc::ptr_eq(&reloaded, &reader.refresh().await.unwrap()));
}

#[tokio::test(start_paused = true)]
async fn edits_do_not_clone_the_snapshot_and_are_listed_while_they_are_recent() {
    let env = Env::seeded(3);
    let cache = DocumentCache::new(service(Level::FLOOR, &env));
    let write = async |edits| cache.edit(&env, edits, None).await.unwrap().unwrap();
    let changed = |documents: &Documents, since| {
        let keys = documents.changed_since(since);
        keys.map(|keys| keys.cloned().collect::<Vec<_>>())
    };
    let mut before = cache.current();
    for n in 0..50 {
        let after = write(vec![DocumentEdit::put(key(n), "body")]).await;
        assert!(before.get(&key(n)).is_none());
        assert_eq!(after.iter().count(), n as usize + 1);
        assert_eq!(changed(&after, before.revision()), Some(vec![key(n)]));
        assert_eq!(changed(&before, after.revision()), None);
        before = after;
    }
    assert_eq!(cache.snapshots.lock().clones(), 1);

    let deleted = write(vec![DocumentEdit::delete(key(7))]).await;
    assert_eq!(changed(&deleted, 49), Some(vec![key(49), key(7)]));
    let many = (100..1200).map(|n| DocumentEdit::put(key(n), "body"));
    let after = write(many.collect()).await;
    assert_eq!(changed(&after, deleted.revision()), None);
    assert_eq!(changed(&after, after.revision()), Some(Vec::new()));
}
