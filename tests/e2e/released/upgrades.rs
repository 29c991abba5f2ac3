//! The data folder of each release, before and after `upgrade finish`.

use std::process::Stdio;
use std::time::Duration;

use aws_sdk_s3::Client;
use aws_sdk_s3::types::{
    CompletedMultipartUpload, CompletedPart, ServerSideEncryption, Tag, Tagging,
};
use enfilade_meta::api::level::Level;
use tokio::io::{AsyncBufReadExt as _, BufReader};

use super::archive::{Archive, Upload};
use super::contents::{digest, md5, verify};
use crate::cluster::{Cluster, bytes, program};
use crate::security::close_upgraded;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_folder_of_version_1_survives_kills_while_its_level_rises_and_gains_every_feature() {
    let (archive, folder) = Archive::unpack(1).await;
    for moment in [
        "is being raised from level 1",
        "raising the cluster's level",
    ] {
        kill_a_start(&archive.path("data"), moment).await;
    }
    let mut cluster = Cluster::start_in(folder, &[]).await;
    archive.connect(&cluster).await;
    assert_eq!(use_level_2(&cluster).await, [Ok(()), Ok(()), Ok(())]);
    cluster.admin(&["user", "add", "alice"]).await.unwrap();
    finish_upgrade(&archive, &mut cluster).await;
}

/// Starts `up`, and kills it as soon as it logs `moment`.
async fn kill_a_start(data: &str, moment: &str) {
    let ports = ["--s3", "127.0.0.1:0", "--admin", "127.0.0.1:0"];
    let mut command = program(&[&["up", "--data", data][..], &ports].concat());
    command.env("RUST_LOG", "info").stderr(Stdio::piped());
    let mut child = command.spawn().unwrap();
    let mut lines = BufReader::new(child.stderr.take().unwrap()).lines();
    let reached = async { while !lines.next_line().await.unwrap().unwrap().contains(moment) {} };
    tokio::time::timeout(Duration::from_secs(120), reached)
        .await
        .expect(moment);
    child.kill().await.unwrap();
    // Its children end with it, and so close the pipe.
    while lines.next_line().await.unwrap().is_some() {}
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_folder_of_version_2_is_whole_before_and_after_the_upgrade() {
    upgrade(2).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_folder_of_version_3_is_whole_before_and_after_the_upgrade() {
    upgrade(3).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_folder_of_version_4_is_whole_before_and_after_the_upgrade() {
    upgrade(4).await;
}

async fn upgrade(level: u32) {
    let (archive, mut cluster) = Archive::start(level).await;
    finish_upgrade(&archive, &mut cluster).await;
}

/// Checks the cluster of an archive at the floor, and at the newest level.
async fn finish_upgrade(archive: &Archive, cluster: &mut Cluster) {
    verify(cluster, archive).await;

    let levels = cluster.admin(&["upgrade", "finish"]).await.unwrap();
    assert_eq!(levels["level"], Level::NEWEST.get());
    cluster.stop().await;
    cluster.up().await;
    cluster.await_health(true).await;
    verify(cluster, archive).await;
    write(&cluster.client(), &archive.manifest.upload).await;
    close_upgraded(cluster).await;
    cluster.stop().await;
}

/// Tags a bucket and an object of the release, and writes and deletes an encrypted object. Leaves
/// the manifest's versions as they are.
async fn use_level_2(cluster: &Cluster) -> [Result<(), String>; 3] {
    fn outcome<T>(result: Result<T, impl std::error::Error>) -> Result<(), String> {
        result.map(drop).map_err(|error| format!("{error:?}"))
    }
    let client = cluster.client();
    let tag = Tag::builder().key("team").value("storage").build().unwrap();
    let tags = Tagging::builder().tag_set(tag).build().unwrap();
    let bucket = client.put_bucket_tagging().bucket("plain");
    let bucket = outcome(bucket.tagging(tags.clone()).send().await);

    let listed = client.list_objects_v2().bucket("plain").send().await;
    let key = listed.unwrap().contents()[0].key.clone();
    let object = client.put_object_tagging().bucket("plain").set_key(key);
    let object = outcome(object.tagging(tags).send().await);

    let put = client.put_object().bucket("plain").key("encrypted");
    let put = put.server_side_encryption(ServerSideEncryption::Aes256);
    let encrypted = outcome(put.body(bytes(2, 100).into()).send().await);
    let delete = client.delete_object().bucket("plain").key("encrypted");
    delete.send().await.unwrap();
    [bucket, object, encrypted]
}

/// Completes the upload that the release left open, and writes a new object.
async fn write(client: &Client, upload: &Upload) {
    let list = client.list_parts().bucket("plain").key("open");
    let listed = list.upload_id(&upload.id).send().await.unwrap();
    let parts = listed.parts().iter().map(|part| {
        let completed = CompletedPart::builder().set_part_number(part.part_number());
        completed.e_tag(part.e_tag().unwrap()).build()
    });
    let parts = CompletedMultipartUpload::builder().set_parts(Some(parts.collect()));
    let complete = client
        .complete_multipart_upload()
        .bucket("plain")
        .key("open");
    let complete = complete
        .upload_id(&upload.id)
        .multipart_upload(parts.build());
    complete.send().await.unwrap();

    let new = bytes(1, 300_000);
    let new_md5 = md5(&new);
    let put = client.put_object().bucket("plain").key("new");
    put.body(new.into()).send().await.unwrap();
    for (key, md5) in [("open", &upload.md5), ("new", &new_md5)] {
        let object = client.get_object().bucket("plain").key(key).send().await;
        assert_eq!(digest(object.unwrap().body).await, *md5, "{key}");
    }
}
