//! Event notifications, as a webhook receives them.

use std::convert::Infallible;
use std::sync::atomic::{AtomicU16, Ordering};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use enfilade_gateway::jobs::{self, JobReport, JobSpec};
use enfilade_iam::{User, directory};
use enfilade_meta::api::class::Compression;
use enfilade_meta::api::document::{DocumentEdit, DocumentKey};
use enfilade_meta::api::residency::RemoteId;
use enfilade_meta::api::work::Queue;
use enfilade_meta::env::Env;
use enfilade_meta::testing::Turn;
use enfilade_meta::testing::pace;
use http::{Request, Response};
use http_body_util::{BodyExt as _, Empty};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use serde_json::Value;
use tokio::net::TcpListener;
use tokio::sync::Barrier;

use crate::support::client::{Call, Client, call};
use crate::support::cluster::{Cluster, account_id};

const QUEUE: Queue = Queue::Notifications(RemoteId(1));

/// A webhook that responds with `status`, and keeps the records that it accepts.
struct Webhook {
    status: AtomicU16,
    /// The events of the keys with this prefix get this status.
    refused: Mutex<Option<(&'static str, u16)>>,
    records: Mutex<Vec<Value>>,
}

impl Webhook {
    async fn receive(&self, request: Request<Incoming>) -> Response<Empty<Bytes>> {
        let body = request.into_body().collect().await.unwrap().to_bytes();
        let document: Value = serde_json::from_slice(&body).unwrap();
        let key = &document["Records"][0]["s3"]["object"]["key"];
        let status = match *self.refused.lock().unwrap() {
            Some((prefix, status)) if key.as_str().unwrap().starts_with(prefix) => status,
            _ => self.status.load(Ordering::SeqCst),
        };
        if status == 200 {
            self.records
                .lock()
                .unwrap()
                .push(document["Records"][0].clone());
        }
        Response::builder()
            .status(status)
            .body(Empty::new())
            .unwrap()
    }

    /// One field of every record.
    fn all(&self, pointer: &str) -> Vec<String> {
        let field = |record: &Value| {
            record
                .pointer(pointer)
                .unwrap()
                .as_str()
                .unwrap()
                .to_owned()
        };
        self.records.lock().unwrap().iter().map(field).collect()
    }
}

/// A cluster with the bucket `bucket` and the webhook `HOOK`.
async fn start() -> (Cluster, Client, Arc<Webhook>) {
    pace();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/events", listener.local_addr().unwrap());
    let webhook = Arc::new(Webhook {
        status: AtomicU16::new(200),
        refused: Mutex::default(),
        records: Mutex::default(),
    });
    let shared = Arc::clone(&webhook);
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let shared = Arc::clone(&shared);
            tokio::spawn(async move {
                let serve = |request| async { Ok::<_, Infallible>(shared.receive(request).await) };
                let (stream, service) = (TokioIo::new(stream), service_fn(serve));
                drop(
                    http1::Builder::new()
                        .serve_connection(stream, service)
                        .await,
                );
            });
        }
    });
    let cluster = Cluster::start().await;
    cluster.add_remote(RemoteId(1), "HOOK", &url, None).await;
    let client = cluster.bucket("bucket").await;
    (cluster, client, webhook)
}

fn subscribe(webhook: &str) -> Call {
    call("PUT", "/bucket")
        .query("notification", "")
        .body(format!(
            "<NotificationConfiguration><QueueConfiguration><Id>all</Id>\
         <Queue>arn:enfilade:webhook:::{webhook}</Queue><Event>s3:ObjectCreated:*</Event>\
         <Event>s3:ObjectRemoved:*</Event><Event>s3:ObjectTagging:Delete</Event>\
         <Filter><S3Key><FilterRule><Name>prefix</Name><Value>in</Value></FilterRule></S3Key>\
         </Filter></QueueConfiguration></NotificationConfiguration>"
        ))
}

#[tokio::test(start_paused = true)]
async fn only_committed_changes_are_posted_in_order() {
    let (cluster, client, webhook) = start().await;
    client
        .send(subscribe("OTHER"))
        .await
        .refused(400, "InvalidArgument");
    client.send(subscribe("HOOK")).await.expect(200);
    let stored = client
        .send(call("GET", "/bucket").query("notification", ""))
        .await;
    assert_eq!(stored.element("Id").unwrap(), "all");
    let path = "/bucket/in/a b";
    client.delete(path).await.expect(204);
    client.put(path, "123").await.expect(200);
    client
        .send(call("PUT", path).header("if-none-match", "*"))
        .await
        .expect(412);
    client.put("/bucket/out", "4").await.expect(200);
    client
        .send(call("PUT", path).header("x-amz-copy-source", "bucket/out"))
        .await
        .expect(200);
    client
        .send(call("DELETE", path).query("tagging", ""))
        .await
        .expect(204);
    client.delete(path).await.expect(204);
    let xml = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";
    client
        .send(call("PUT", "/bucket").query("versioning", "").body(xml))
        .await
        .expect(200);
    let marker = client.delete(path).await.expect(204);
    cluster.drain(QUEUE).await;

    let expected = [
        "ObjectCreated:Put",
        "ObjectCreated:Copy",
        "ObjectTagging:Delete",
        "ObjectRemoved:Delete",
        "ObjectRemoved:DeleteMarkerCreated",
    ];
    assert_eq!(webhook.all("/eventName"), expected);
    assert_eq!(webhook.all("/s3/object/key"), ["in/a+b"; 5]);
    assert!(
        webhook
            .all("/s3/object/sequencer")
            .is_sorted_by(|a, b| a < b)
    );
    let records = webhook.records.lock().unwrap();
    assert_eq!(records[0]["s3"]["object"]["size"], 3);
    assert_eq!(
        records[0]["requestParameters"]["sourceIPAddress"],
        "127.0.0.1"
    );
    assert_eq!(
        records[4]["s3"]["object"]["versionId"],
        marker.header("x-amz-version-id")
    );
}

#[tokio::test(start_paused = true)]
async fn events_that_are_always_refused_delay_no_other_key_and_stay_until_they_are_discarded() {
    let (cluster, client, webhook) = start().await;
    client.send(subscribe("HOOK")).await.expect(200);
    *webhook.refused.lock().unwrap() = Some(("in/bad", 422));
    // More in a row than make a queue wait for a webhook that is down.
    for number in 0..40 {
        let path = format!("/bucket/in/bad-{number}");
        client.put(&path, "").await.expect(200);
    }
    client.delete("/bucket/in/bad-0").await.expect(204);
    client.put("/bucket/in/good", "").await.expect(200);
    let holds = |count| {
        move |job: &JobReport| {
            job.backlog
                .is_some_and(|it| (it.entries, it.set_aside) == (count, count))
        }
    };
    let job = cluster.queue_until(QUEUE, holds(41)).await;
    assert_eq!((job.objects, job.failed), (1, 0));
    assert!(cluster.gateway.remotes().faults().is_empty());

    let discard = async |spec: JobSpec| {
        let documents = cluster.gateway.view().documents();
        let id = spec.standing_id().unwrap();
        jobs::discard_events(&*cluster.metadata, &Env::real(), &documents, id).await
    };
    assert!(discard(JobSpec::Inline).await.is_err());
    discard(JobSpec::Queue(QUEUE)).await.unwrap();
    assert_eq!(cluster.drain(QUEUE).await.failed, 41);
    assert_eq!(webhook.all("/s3/object/key"), ["in/good"]);

    // The request does not cover later events.
    client.put("/bucket/in/bad-later", "").await.expect(200);
    cluster.queue_until(QUEUE, holds(1)).await;
    *webhook.refused.lock().unwrap() = None;
    assert_eq!(cluster.drain(QUEUE).await.failed, 41);
    assert_eq!(webhook.all("/s3/object/key"), ["in/good", "in/bad-later"]);
}

#[tokio::test(start_paused = true)]
async fn an_event_that_fails_delays_only_the_later_ones_of_its_key_even_after_a_crash() {
    let (cluster, client, webhook) = start().await;
    client.send(subscribe("HOOK")).await.expect(200);
    *webhook.refused.lock().unwrap() = Some(("in/bad", 500));
    client.put("/bucket/in/bad", "").await.expect(200);
    for number in 0..300 {
        let path = format!("/bucket/in/{number}");
        client.put(&path, "").await.expect(200);
    }
    let holds = |count| {
        move |job: &JobReport| {
            job.backlog
                .is_some_and(|it| (it.entries, it.set_aside) == (count, count))
        }
    };
    let job = cluster.queue_until(QUEUE, holds(1)).await;
    assert_eq!((job.objects, job.backlog.unwrap().failing), (300, 1));
    cluster.kill_jobs();
    client.delete("/bucket/in/bad").await.expect(204);
    client.put("/bucket/in/last", "").await.expect(200);
    cluster.metadata.advance(std::time::Duration::from_secs(20));
    cluster.queue_until(QUEUE, holds(2)).await;
    *webhook.refused.lock().unwrap() = None;
    client.put("/bucket/in/bad", "").await.expect(200);
    cluster.drain(QUEUE).await;
    assert_eq!(
        webhook.all("/s3/object/key")[300..],
        ["in/last", "in/bad", "in/bad", "in/bad"]
    );
    let events = [
        "ObjectCreated:Put",
        "ObjectRemoved:Delete",
        "ObjectCreated:Put",
    ];
    assert_eq!(webhook.all("/eventName")[301..], events);
}

#[tokio::test(start_paused = true)]
async fn an_unreadable_setting_fails_the_writes_whose_events_would_be_lost() {
    let (cluster, client, _) = start().await;
    assert_eq!(client.send(subscribe("HOOK")).await.status, 200);
    let other = cluster.bucket("other").await;
    let bucket = cluster.gateway.view().root().buckets["bucket"].id;
    for key in [
        DocumentKey::bucket(bucket, "notification"),
        DocumentKey::cluster("remote", "HOOK"),
    ] {
        let documents = cluster.gateway.view().documents();
        let intact = documents.get(&key).unwrap().body.clone();
        let put = |path| call("PUT", path).body("text");

        cluster
            .edit(vec![DocumentEdit::put(key.clone(), "{")])
            .await;
        cluster.refresh().await;
        assert_eq!(client.send(put("/bucket/in")).await.status, 500, "{key}");
        assert_eq!(other.send(put("/other/in")).await.status, 200);

        cluster.edit(vec![DocumentEdit::put(key, intact)]).await;
        cluster.refresh().await;
        assert_eq!(client.send(put("/bucket/in")).await.status, 200);
    }
}

#[tokio::test(start_paused = true)]
async fn the_queue_of_a_dead_webhook_empties_after_unsubscribing() {
    let (cluster, client, webhook) = start().await;
    client.send(subscribe("HOOK")).await.expect(200);
    webhook.status.store(503, Ordering::SeqCst);
    client.put("/bucket/in/1", "").await.expect(200);
    let clear = call("PUT", "/bucket").query("notification", "");
    client
        .send(clear.body("<NotificationConfiguration/>"))
        .await
        .expect(200);
    client.put("/bucket/in/2", "").await.expect(200);
    let report = cluster.drain(QUEUE).await;
    assert_eq!(report.failed + report.skipped, 1);
}

#[tokio::test(start_paused = true)]
async fn writes_and_transitions_report_the_storage_class() {
    let (cluster, client, webhook) = start().await;
    cluster.add_class("FAST", "2+2", Compression::Off).await;
    cluster.add_class("SLOW", "4+1", Compression::Off).await;
    let xml = "<NotificationConfiguration><QueueConfiguration>\
               <Queue>arn:enfilade:webhook:::HOOK</Queue><Event>s3:ObjectCreated:*</Event>\
               <Event>s3:LifecycleTransition</Event></QueueConfiguration>\
               </NotificationConfiguration>";
    let subscribe = call("PUT", "/bucket").query("notification", "").body(xml);
    client.send(subscribe).await.expect(200);
    let put = call("PUT", "/bucket/key").header("x-amz-storage-class", "FAST");
    client.send(put.body(vec![7; 128 << 10])).await.expect(200);
    let xml = "<LifecycleConfiguration><Rule><Filter></Filter><Status>Enabled</Status>\
               <Transition><Date>2020-01-01T00:00:00Z</Date><StorageClass>SLOW</StorageClass>\
               </Transition></Rule></LifecycleConfiguration>";
    let lifecycle = call("PUT", "/bucket").query("lifecycle", "").body(xml);
    client.send(lifecycle).await.expect(200);
    cluster.queue_until(QUEUE, |job| job.objects == 2).await;
    assert_eq!(webhook.all("/s3/object/storageClass"), ["FAST", "SLOW"]);
    let data = webhook.records.lock().unwrap()[1]["lifecycleEventData"].clone();
    assert_eq!(
        data["transitionEventData"]["destinationStorageClass"],
        "SLOW"
    );
}

#[tokio::test(start_paused = true)]
async fn no_response_of_a_webhook_discards_an_event() {
    let (cluster, client, webhook) = start().await;
    client.send(subscribe("HOOK")).await.expect(200);
    let statuses = [302, 400, 401, 404, 407, 413, 415, 422, 503];
    for status in statuses {
        webhook.status.store(status, Ordering::SeqCst);
        client.put("/bucket/in/k", "").await.expect(200);
        (cluster.queue_until(QUEUE, |job| job.error.is_some() || job.failed > 0)).await;
        webhook.status.store(200, Ordering::SeqCst);
        assert_eq!(cluster.drain(QUEUE).await.failed, 0);
    }
    assert_eq!(webhook.all("/s3/object/key").len(), statuses.len());
}

#[tokio::test(start_paused = true)]
async fn only_a_new_subscription_needs_a_grant_and_wildcards_give_tenants_none() {
    let (cluster, client, _webhook) = start().await;
    let policy = |action: &str, resource: &str| {
        let allow = serde_json::json!({"Effect": "Allow", "Action": action, "Resource": resource});
        serde_json::json!({"Statement": allow}).to_string()
    };
    let user = cluster.user("user", Some(&policy("s3:*", "*"))).await;
    user.send(subscribe("HOOK"))
        .await
        .refused(403, "AccessDenied");
    client.send(subscribe("HOOK")).await.expect(200);
    user.send(subscribe("HOOK")).await.expect(200);

    let owner = cluster.account("tenant").await;
    owner.send(call("PUT", "/own")).await.expect(200);
    let own = Call {
        path: "/own".to_owned(),
        ..subscribe("HOOK")
    };
    owner.send(own.clone()).await.refused(403, "AccessDenied");
    for (name, resource, status) in [
        ("all", "*", 403),
        ("other", "arn:enfilade:admin:::remotes/OTHER", 403),
        ("hook", "arn:enfilade:admin:::remotes/HOOK", 200),
    ] {
        (cluster.put_document(directory::POLICY, name, policy("*", resource))).await;
        let user = User {
            account: account_id("tenant"),
            owns_account: true,
            policies: [name.to_owned()].into(),
            ..User::default()
        };
        let user = cluster.add_user(name, user).await;
        user.send(own.clone()).await.expect(status);
    }
}

#[tokio::test(start_paused = true)]
async fn a_delete_that_versioning_overtakes_is_posted_as_the_marker_that_it_creates() {
    let (cluster, client, webhook) = start().await;
    client.put("/bucket/in", "1").await.expect(200);
    client.send(subscribe("HOOK")).await.expect(200);
    let barrier = Arc::new(Barrier::new(2));
    cluster.metadata.next([Turn::Held(Arc::clone(&barrier))]);
    let enable = async {
        barrier.wait().await;
        let xml = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";
        let put = call("PUT", "/bucket").query("versioning", "").body(xml);
        client.send(put).await.expect(200);
        barrier.wait().await;
    };
    let (marker, ()) = tokio::join!(client.delete("/bucket/in"), enable);
    cluster.drain(QUEUE).await;

    assert_eq!(
        webhook.all("/eventName"),
        ["ObjectRemoved:DeleteMarkerCreated"]
    );
    assert_eq!(
        webhook.all("/s3/object/versionId"),
        [marker.expect(204).header("x-amz-version-id")]
    );
}
