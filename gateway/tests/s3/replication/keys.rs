//! Keys with the characters that XML 1.0 forbids.

use super::{DELETES, sites};
use crate::keys::forbidden;
use crate::multipart::{begin, complete, etag, part};

#[tokio::test(start_paused = true)]
async fn a_multipart_object_and_its_delete_replicate_under_any_key() {
    let (here, there) = sites([true; 2]).await;
    here.replicate(DELETES).await;
    let key = forbidden();
    let path = format!("/here/{key}");
    let upload = begin(&here.client, &path).await;
    let first = part(&path, &upload, "1").body(vec![1; 5 << 20]);
    let first = etag(&here.client.send(first).await);
    let last = etag(
        &here
            .client
            .send(part(&path, &upload, "2").body("end"))
            .await,
    );
    let parts = [("1", first.as_str()), ("2", last.as_str())];
    let version = here.ok(complete(&path, &upload, &parts)).await;
    here.put(&key, "new").await;
    here.drain().await;
    let lengths = Vec::from_iter(there.history(&key).await.iter().map(String::len));
    assert_eq!(lengths, [(5 << 20) + 3, 3]);

    here.ok(here.call("DELETE", &key).query("versionId", &version))
        .await;
    here.drain().await;
    assert_eq!(there.history(&key).await, ["new"]);
}
