//! The memory of buffered responses whose clients do not read them.

use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};

use crate::faults::raw;
use crate::support::client::{Call, Client, call};
use crate::support::cluster::Cluster;

/// Sends a request on a connection without buffers, and reads only the status of its response.
async fn stall(cluster: &Cluster, client: &Client, request: &Call) -> DuplexStream {
    let (mut near, far) = tokio::io::duplex(1024);
    tokio::spawn(cluster.gateway.serve_local(far, None, false));
    let request = request.clone().header("connection", "close");
    let (head, body) = raw(client, &request, request.body.len()).await;
    near.write_all(&[head, body].concat()).await.unwrap();
    let mut status = [0; 12];
    near.read_exact(&mut status).await.unwrap();
    assert_eq!(&status, b"HTTP/1.1 200");
    near
}

async fn is_complete(mut stream: DuplexStream) -> bool {
    let mut rest = Vec::new();
    stream.read_to_end(&mut rest).await.unwrap();
    rest.ends_with(b"Result>")
}

#[tokio::test(start_paused = true)]
async fn responses_beyond_a_callers_share_replace_its_stalled_ones_and_no_others() {
    // A caller gets 12 MiB, and each response has more than 1 MiB.
    let cluster = Cluster::with(|settings| settings.path.read_budget = 16 << 20).await;
    let client = cluster.bucket("bucket").await;
    let policy = r#"{"Version": "2012-10-17",
        "Statement": [{"Effect": "Allow", "Action": "s3:*", "Resource": "*"}]}"#;
    let other = cluster.user("other", Some(policy)).await;
    let mut absent = String::new();
    for number in 0..180 {
        let key = format!("{number:03}{}", "'".repeat(1000));
        let path = format!("/bucket/{key}");
        client.put(&path, "").await.expect(200);
        let upload = call("POST", &path).query("uploads", "");
        client.send(upload).await.expect(200);
        absent += &format!("<Object><Key>{key}-</Key></Object>");
    }
    let delete = call("POST", "/bucket").query("delete", "");
    for request in [
        call("GET", "/bucket"),
        call("GET", "/bucket").query("list-type", "2"),
        call("GET", "/bucket").query("versions", ""),
        call("GET", "/bucket").query("uploads", ""),
        delete.body(format!("<Delete>{absent}</Delete>")),
    ] {
        let foreign = stall(&cluster, &other, &request).await;
        let oldest = stall(&cluster, &client, &request).await;
        let mut newer = Vec::new();
        for _ in 0..11 {
            newer.push(stall(&cluster, &client, &request).await);
        }
        assert!(!is_complete(oldest).await, "{:?}", request.query);
        assert!(is_complete(foreign).await, "{:?}", request.query);
        assert!(is_complete(newer.pop().unwrap()).await);
    }
}
