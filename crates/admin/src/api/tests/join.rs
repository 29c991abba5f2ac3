//! Join tokens against a process without a metadata service, which can refuse but not admit.

use enfilade_meta::testing::pace;

use super::*;
use crate::join::enrolment::redeem;
use crate::join::token::JoinToken;

#[tokio::test(start_paused = true)]
async fn only_a_current_token_of_this_cluster_passes_authentication() {
    pace();
    let admin = starting();
    let listener = bind("a test", "127.0.0.1:0".parse().unwrap());
    let listener = listener.await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let server = AdminServer::start(listener, Arc::clone(&admin));
    let (own, foreign) = (admin.transport.token(), Token::generate(&Env::real()));
    let issue = |cluster, expires_ms| JoinToken::issue(cluster, address.clone(), expires_ms);
    let mut prolonged = issue(&own, 1).unwrap();
    prolonged.expires_ms = u64::MAX;
    for (token, part) in [
        (issue(&own, u64::MAX).unwrap(), "the process is starting"),
        (issue(&own, 1).unwrap(), "expired"),
        (prolonged, "not issued by this cluster"),
        (issue(&foreign, u64::MAX).unwrap(), "fingerprint"),
    ] {
        let error = format!("{:#}", redeem(&token, &[]).await.err().unwrap());
        assert!(error.contains(part), "{error}");
    }
    server.stop().await;
}

#[tokio::test(start_paused = true)]
async fn tokens_are_neither_redeemed_in_plaintext_nor_issued_without_credentials() {
    let admin = starting();
    let token = JoinToken::issue(&admin.transport.token(), "host:1".to_owned(), u64::MAX);
    let bearer = format!("Bearer {}", token.unwrap().text());
    let request = Request::post("/join").header("authorization", bearer);
    assert_eq!(call(&admin, request, "").await.error(), 400);
    let issued = send(&admin, None, "POST /admin/v1/token/join", "").await;
    assert_eq!(issued.error(), 401);
}
