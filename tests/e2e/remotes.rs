//! The registry of tiers, remote buckets and webhooks, through the command line.

use std::fs;

use enfilade_meta::testing::eventually;
use enfilade_remote::MARKER;
use enfilade_remote::mock::{MockServer, error};
use serde_json::{Value, json};

use crate::cluster::Findings as _;
use crate::cluster::{Cluster, PASSWORD, USER, files_in};
use crate::refused;
use crate::tier_conformance::SMALL;

async fn run(cluster: &Cluster, command: &str) -> Result<Value, String> {
    cluster.admin(&command.split(' ').collect::<Vec<_>>()).await
}

async fn refuse(cluster: &Cluster, command: &str, cause: &str) {
    let error = run(cluster, command).await.expect_err(command);
    assert!(error.contains(cause), "{command}: {error}");
    assert!(!error.contains("hunter2"), "{command}: {error}");
}

async fn put(cluster: &Cluster, key: &str) {
    let put = cluster.client().put_object().bucket("data").key(key);
    put.body(vec![7; 99].into()).send().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn remotes_are_probed_before_they_are_stored_and_keep_their_secrets() {
    let (cluster, folder) = (Cluster::start(SMALL).await, tempfile::tempdir().unwrap());
    let create = cluster.client().create_bucket().bucket("data");
    create.send().await.unwrap();
    let (dir, s3) = (
        folder.path().display(),
        format!("--endpoint http://{}", cluster.s3),
    );
    fs::write(folder.path().join("good"), format!("{USER}:{PASSWORD}")).unwrap();
    fs::write(folder.path().join("bad"), format!("{USER}:hunter2")).unwrap();
    let [good, bad] = ["good", "bad"].map(|name| format!("--credentials-file {dir}/{name}"));
    let broken = MockServer::start(|_| error(500, "InternalError")).await;
    let broken = &broken.url;
    for (command, cause) in [
        (format!("tier add T s3://data {s3}"), "needs credentials"),
        (
            format!("tier add T s3://data {s3} {bad}"),
            "SignatureDoesNotMatch",
        ),
        (
            format!("tier add T s3://absent {s3} {good}"),
            "NoSuchBucket",
        ),
        (
            format!("tier add T s3://data --endpoint {broken} {good}"),
            "InternalError",
        ),
        (
            format!("tier add T s3://data --endpoint 127.0.0.1:1 {good}"),
            "http://",
        ),
        (format!("tier add T {broken}/bucket"), "--endpoint"),
        (
            format!("tier add T {dir}/unmounted/cold"),
            "mount or create",
        ),
        (format!("tier add T {dir}/cold {good}"), "no credentials"),
        (format!("tier add Standard {dir}/cold"), "choose another"),
        (format!("tier add a,b {dir}/cold"), "letters"),
        (format!("remote add R {dir}/cold"), "s3://"),
        (
            format!("remote add R s3://data {s3} {bad}"),
            "check the credentials",
        ),
        (
            "remote add R http://me:hunter2@127.0.0.1:1/".to_owned(),
            "password",
        ),
        ("tier show T".to_owned(), "does not exist"),
    ] {
        refuse(&cluster, &command, cause).await;
    }
    assert_eq!(run(&cluster, "tier list").await, Ok(json!([])));
    assert_eq!(files_in(folder.path()), 2);

    run(
        &cluster,
        &format!("remote add site s3://data/in {s3} {good}"),
    )
    .await
    .unwrap();
    run(&cluster, &format!("remote add hook {broken}/events {bad}"))
        .await
        .unwrap();
    refuse(
        &cluster,
        &format!("tier add SITE {dir}/cold"),
        "already exists",
    )
    .await;
    refuse(&cluster, "tier remove site", "enfilade remote").await;
    refuse(
        &cluster,
        &format!("remote update site {bad}"),
        "SignatureDoesNotMatch",
    )
    .await;
    let all = run(&cluster, "remote list").await.unwrap();
    assert_eq!([&all[0]["state"], &all[1]["state"]], ["unchecked", "up"]);
    assert!(!all.to_string().contains(PASSWORD) && !all.to_string().contains("hunter2"));
    let listed = cluster
        .client()
        .list_objects_v2()
        .bucket("data")
        .send()
        .await;
    assert_eq!(listed.unwrap().key_count, Some(0));
    run(&cluster, "remote remove hook").await.unwrap();
    refuse(&cluster, "remote show hook", "does not exist").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_folder_without_its_marker_is_down_until_it_returns() {
    let (cluster, folder) = (Cluster::start(SMALL).await, tempfile::tempdir().unwrap());
    let (cold, moved) = (folder.path().join("cold"), folder.path().join("moved"));
    let client = cluster.client();
    client.create_bucket().bucket("data").send().await.unwrap();
    put(&cluster, "a").await;
    run(&cluster, &format!("tier add COLD {}", cold.display()))
        .await
        .unwrap();
    run(&cluster, "tier migrate data --wait").await.unwrap();

    let nested = format!("tier add NEST {}/objects", cold.display());
    refuse(&cluster, &nested, "overlaps the folders of tier COLD").await;

    fs::rename(&cold, &moved).unwrap();
    fs::create_dir(&cold).unwrap();
    let get = || client.get_object().bucket("data").key("a").send();
    assert_eq!(refused(get().await).0, 503);
    client
        .head_object()
        .bucket("data")
        .key("a")
        .send()
        .await
        .unwrap();
    assert_eq!(
        run(&cluster, "tier show COLD").await.unwrap()["state"],
        "down"
    );
    let warnings = async || cluster.status().await.warnings().to_string();
    eventually(|| async { warnings().await.contains("tier COLD is failing") }).await;
    refuse(&cluster, "tier claim COLD", "is missing").await;
    refuse(
        &cluster,
        "tier claim COLD --restore-marker",
        "empty mount point",
    )
    .await;
    let update = |path: &std::path::Path| format!("tier update COLD --url {}", path.display());
    refuse(&cluster, &update(folder.path()), "is missing").await;
    assert_eq!(files_in(&cold), 0);

    run(&cluster, &update(&moved)).await.unwrap();
    eventually(get).await;
    fs::remove_file(moved.join(MARKER)).unwrap();
    let claimed = run(&cluster, "tier claim COLD --restore-marker").await;
    assert_eq!(claimed.unwrap()["state"], "up");

    run(&cluster, "tier recall data --drop-remote --wait")
        .await
        .unwrap();
    refuse(&cluster, "tier remove COLD", "--keep-deleted").await;
    run(&cluster, "tier update COLD --keep-deleted 1s")
        .await
        .unwrap();
    eventually(|| run(&cluster, "tier remove COLD")).await;
    get().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_the_owner_of_a_tier_writes_to_it() {
    let (first, second) = tokio::join!(Cluster::start(SMALL), Cluster::start(SMALL));
    let folder = tempfile::tempdir().unwrap();
    let add = format!("tier add COLD {}", folder.path().display());
    for (cluster, state) in [(&first, "up"), (&second, "read-only")] {
        let create = cluster.client().create_bucket().bucket("data");
        create.send().await.unwrap();
        put(cluster, "a").await;
        assert_eq!(run(cluster, &add).await.unwrap()["state"], state);
    }
    let is_refused = async |cluster: &Cluster| {
        let job = match run(cluster, "tier migrate data").await {
            Ok(job) => job["id"].as_str().unwrap().to_owned(),
            Err(error) => return assert!(error.contains("tier claim"), "{error}"),
        };
        let show = async || run(cluster, &format!("job show {job}")).await;
        eventually(|| async { format!("{:?}", show().await).contains("tier claim") }).await;
        drop(run(cluster, &format!("job cancel {job}")).await);
        assert_eq!(files_in(&folder.path().join("objects")), 0);
    };
    is_refused(&second).await;
    run(&second, "tier claim COLD").await.unwrap();
    // The first cluster's document still names it, so only the marker can stop it. Its gateway
    // must have seen the new owner.
    let metrics = format!("http://{}/metrics", first.admin);
    let http = enfilade_crypto::tls::http::HttpsClient::new(None).unwrap();
    eventually(|| async {
        let request = http::Request::get(&metrics)
            .body(Default::default())
            .unwrap();
        let text = http.send(request, 1 << 24).await.unwrap().into_body();
        String::from_utf8_lossy(&text).contains("enfilade_remote_owned{remote=\"COLD\"} 0")
    })
    .await;
    assert_eq!(
        run(&first, "tier show COLD").await.unwrap()["state"],
        "read-only"
    );
    is_refused(&first).await;
    run(&second, "tier migrate data --wait").await.unwrap();
    assert_eq!(files_in(&folder.path().join("objects")), 1);

    let remove = "tier remove COLD --discard-queue";
    refuse(&second, remove, "holds 1 cop").await;
    run(&second, "tier recall data --drop-remote --wait")
        .await
        .unwrap();
    run(&second, remove).await.unwrap();
    assert_eq!(run(&second, "tier list").await, Ok(json!([])));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_refused_removal_names_the_job_by_its_id() {
    let (cluster, folder) = (Cluster::start(SMALL).await, tempfile::tempdir().unwrap());
    let (cold, client) = (folder.path().join("cold"), cluster.client());
    client.create_bucket().bucket("data").send().await.unwrap();
    put(&cluster, "a").await;
    let add = format!("tier add COLD {}", cold.display());
    run(&cluster, &add).await.unwrap();
    // The job waits for its tier.
    fs::rename(&cold, folder.path().join("away")).unwrap();
    let job = run(&cluster, "tier migrate data").await.unwrap();
    let cause = format!("job {} uses it", job["id"].as_str().unwrap());
    refuse(&cluster, "tier remove COLD", &cause).await;
}
