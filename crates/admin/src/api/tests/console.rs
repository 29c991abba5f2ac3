//! The console's files, sessions and object access, against an in-memory cluster.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use enfilade_gateway::Gateway;
use enfilade_gateway::ingress::Rules;
use enfilade_gateway::kms::Kms;
use enfilade_host::credentials::RootCredentials;
use enfilade_meta::env::Env;
use enfilade_meta::testing::pace;
use enfilade_placement::{ClusterId, Incarnation};
use enfilade_storage_node::client::memory::MemoryNodes;
use hyper::Request;
use serde_json::{Value, json};

use super::identity::{add_user, post, processes};
use super::{Admin, AdminAccess, Received, call, send, starting, starting_with};
use crate::console::s3_request::encode;
use crate::server::Client;

/// Sends requests as the console's pages do.
#[derive(Clone)]
struct Browser {
    admin: Arc<Admin>,
    client: Client,
    cookie: String,
    csrf_token: Option<String>,
}

impl Browser {
    fn new(admin: &Arc<Admin>) -> Self {
        Self {
            admin: Arc::clone(admin),
            client: Client {
                peer: Some([127, 0, 0, 1].into()),
                secure: false,
            },
            cookie: String::new(),
            csrf_token: Some("none".to_owned()),
        }
    }

    async fn of(admin: &Arc<Admin>, credentials: &RootCredentials) -> Self {
        let mut browser = Self::new(admin);
        assert_eq!(browser.log_in(credentials).await.status, 200);
        browser
    }

    async fn log_in(&mut self, credentials: &RootCredentials) -> Received {
        let body = json!({"access_key": credentials.user, "secret_key": credentials.password});
        let response = self.post("session", body).await;
        if let Some(cookie) = response.headers.get("set-cookie") {
            self.cookie = cookie.to_str().unwrap().split(';').next().unwrap().into();
            self.csrf_token = response.json()["csrf_token"].as_str().map(str::to_owned);
        }
        response
    }

    async fn send(&self, line: &str, body: &str) -> Received {
        let (method, target) = line.split_once(' ').unwrap();
        let mut request = Request::builder()
            .method(method)
            .uri(target)
            .extension(self.client)
            .header("host", "node1:9001")
            .header(
                "cookie",
                format!("other=\u{e9}; {}", self.cookie).as_bytes(),
            )
            .header("content-type", "text/html")
            .header("content-length", body.len());
        if let Some(token) = &self.csrf_token {
            request = request.header("x-enfilade-csrf", token);
        }
        call(&self.admin, request, body).await
    }

    async fn post(&self, route: &str, body: Value) -> Received {
        let line = format!("POST /console/api/{route}");
        self.send(&line, &body.to_string()).await
    }

    async fn session(&self) -> Received {
        self.send("GET /console/api/session", "").await
    }

    /// Sends a request such as `GET bucket=photos`.
    async fn s3(&self, line: &str, body: &str) -> Received {
        let line = line.replacen(' ', " /console/api/s3?", 1);
        self.send(&line, body).await
    }
}

fn cluster() -> Arc<Admin> {
    let [admin, _] = processes(AdminAccess::default());
    admin
}

/// Starts a gateway that has the bucket `photos`, and logs in as the root user.
async fn with_gateway() -> (Browser, Arc<Gateway>) {
    pace();
    let admin = cluster();
    let gateway = Gateway::with_keys(
        admin.gateway_settings(),
        Env::real(),
        Arc::clone(admin.metadata().unwrap()),
        Arc::new(MemoryNodes::new(
            ClusterId::new(1),
            Incarnation::new(1),
            4,
            1,
        )),
        &admin.registry,
        Kms::embedded(admin.keyring.clone()),
    );
    let gateway = Arc::new(gateway.unwrap());
    gateway.view().refresh().await.unwrap();
    admin.gateway.set(Arc::downgrade(&gateway)).unwrap();
    admin.s3.set("0.0.0.0:9000".parse().unwrap()).unwrap();
    let root = Browser::of(&admin, &admin.transport.root_credentials()).await;
    assert_eq!(root.s3("PUT bucket=photos", "").await.status, 200);
    (root, gateway)
}

#[tokio::test(start_paused = true)]
async fn files_need_no_login_and_have_a_strict_policy() {
    let admin = starting();
    for (path, content_type) in [("", "text/html"), ("main.js", "text/javascript")] {
        let response = send(&admin, None, &format!("GET /console/{path}"), "").await;
        let header = |name: &str| response.headers[name].to_str().unwrap();
        assert_eq!(response.status, 200);
        assert!(header("content-type").starts_with(content_type));
        assert_eq!(header("x-content-type-options"), "nosniff");
        let policy = header("content-security-policy");
        assert!(policy.contains("frame-ancestors 'none'") && !policy.contains("unsafe"));
    }
    let redirect = send(&admin, None, "GET /console", "").await;
    assert_eq!(redirect.headers["location"], "/console/");
    for line in ["GET /console/none.js", "GET /console/../Cargo.toml"] {
        assert_eq!(send(&admin, None, line, "").await.error(), 404, "{line}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_session_lasts_from_login_to_logout_and_never_opens_the_basic_dialog() {
    let admin = starting();
    let mut browser = Browser::new(&admin);
    let wrong = RootCredentials {
        password: "wrong-password".to_owned(),
        ..admin.transport.root_credentials()
    };
    for refused in [
        browser.log_in(&wrong).await,
        browser.session().await,
        browser.send("GET /admin/v1/token", "").await,
        browser.s3("GET bucket=photos", "").await,
    ] {
        assert_eq!(refused.error(), 401);
        assert!(!refused.headers.contains_key("www-authenticate"));
    }
    let login = browser.log_in(&admin.transport.root_credentials()).await;
    let cookie = login.headers["set-cookie"].to_str().unwrap();
    assert!(cookie.ends_with("; HttpOnly; SameSite=Strict"), "{cookie}");
    let token = browser.send("GET /admin/v1/token", "").await;
    assert_eq!(token.status, 200);
    assert_eq!(token.headers["cache-control"], "no-store");
    assert_eq!(browser.post("logout", json!({})).await.status, 204);
    assert_eq!(browser.session().await.error(), 401);
}

#[tokio::test(start_paused = true)]
async fn the_cookie_alone_allows_only_downloads() {
    let (root, _gateway) = with_gateway().await;
    assert_eq!(root.s3("PUT bucket=photos&key=a", "a").await.status, 200);
    for token in [None, Some("wrong".to_owned())] {
        let mut other = root.clone();
        other.csrf_token = token;
        for line in [
            "POST /admin/v1/users",
            "GET /admin/v1/token",
            "GET /console/api/session",
            "POST /console/api/logout",
            "POST /console/api/share",
            "GET /console/api/s3?bucket=photos",
            "GET /console/api/s3?bucket=photos&key=a&tagging",
            "PUT /console/api/s3?bucket=photos&key=a",
            "DELETE /console/api/s3?bucket=photos&key=a",
        ] {
            assert_eq!(other.send(line, "").await.error(), 401, "{line}");
        }
        assert_eq!(other.s3("GET bucket=photos&key=a", "").await.body, "a");
        other.cookie.clear();
        assert_eq!(other.s3("GET bucket=photos&key=a", "").await.error(), 401);
    }
    let mut form = Browser::new(&root.admin);
    form.csrf_token = None;
    assert_eq!(
        form.log_in(&root.admin.transport.root_credentials())
            .await
            .error(),
        403
    );
}

#[tokio::test(start_paused = true)]
async fn without_basic_auth_a_login_needs_tls() {
    let admin = starting_with(AdminAccess {
        basic_auth: false,
        ..AdminAccess::default()
    });
    let mut browser = Browser::new(&admin);
    assert_eq!(
        browser
            .log_in(&admin.transport.root_credentials())
            .await
            .error(),
        403
    );
    browser.client.secure = true;
    let login = browser.log_in(&admin.transport.root_credentials()).await;
    let cookie = login.headers["set-cookie"].to_str().unwrap();
    assert!(cookie.starts_with("__Host-") && cookie.ends_with("; Secure"));
    assert_eq!(browser.send("GET /admin/v1/token", "").await.status, 200);
}

#[tokio::test(start_paused = true)]
async fn a_session_has_the_permissions_that_its_user_has_now() {
    let admin = cluster();
    let browser = Browser::of(&admin, &add_user(&admin, "alice", None).await).await;
    for (policy, read, write) in [
        ("readwrite", false, false),
        ("monitor", true, false),
        ("admin", true, true),
    ] {
        let route = format!("policies/{policy}/attach");
        let attached = post(&admin, &route, json!({"user": "alice"})).await;
        assert_eq!(attached.status, 200);
        let session = browser.session().await.json();
        assert_eq!(session["admin_read"], read, "{policy}");
        assert_eq!(session["admin_write"], write, "{policy}");
        let listed = browser.send("GET /admin/v1/users", "").await;
        assert_eq!(listed.status, if read { 200 } else { 403 }, "{policy}");
        let added = browser.send("POST /admin/v1/users", r#"{"name":"bob"}"#);
        assert_eq!(
            added.await.status,
            if write { 200 } else { 403 },
            "{policy}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_disabled_or_rotated_key_ends_its_session_for_good() {
    let admin = cluster();
    for change in ["disable", "rotate"] {
        let key = add_user(&admin, change, Some("admin")).await;
        let browser = Browser::of(&admin, &key).await;
        for action in [change, "enable"] {
            let route = format!("keys/{}/{action}", key.user);
            assert_eq!(post(&admin, &route, json!({})).await.status, 200);
            assert_eq!(browser.send("GET /admin/v1/users", "").await.error(), 401);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn an_idle_session_does_not_return_when_its_key_or_user_is_enabled_again() {
    let admin = cluster();
    for kind in ["keys", "users"] {
        let key = add_user(&admin, kind, Some("admin")).await;
        let browser = Browser::of(&admin, &key).await;
        let name = if kind == "keys" { &key.user } else { kind };
        for action in ["disable", "enable"] {
            let route = format!("{kind}/{name}/{action}");
            assert_eq!(post(&admin, &route, json!({})).await.status, 200);
        }
        assert_eq!(browser.session().await.error(), 401);
        assert_eq!(Browser::of(&admin, &key).await.session().await.status, 200);
    }
}

#[tokio::test(start_paused = true)]
async fn a_flood_of_logins_ends_only_its_own_sessions() {
    let admin = cluster();
    let root = Browser::of(&admin, &admin.transport.root_credentials()).await;
    let key = add_user(&admin, "alice", None).await;
    let first = Browser::of(&admin, &key).await;
    tokio::time::advance(std::time::Duration::from_secs(1)).await;
    for _ in 0..1024 {
        Browser::of(&admin, &key).await;
    }
    assert_eq!(first.session().await.error(), 401);
    assert_eq!(root.session().await.status, 200);
}

#[tokio::test(start_paused = true)]
async fn failed_logins_delay_only_that_user_at_that_address() {
    let admin = cluster();
    let alice = add_user(&admin, "alice", None).await;
    let wrong = RootCredentials {
        password: "wrong-password".to_owned(),
        ..admin.transport.root_credentials()
    };
    let at = |peer: &str| {
        let mut browser = Browser::new(&admin);
        (browser.client.peer, browser.client.secure) = (peer.parse().ok(), true);
        browser
    };
    let mut operator = at("192.0.2.1");
    assert_eq!(
        operator
            .log_in(&admin.transport.root_credentials())
            .await
            .status,
        200
    );
    let mut answers = Vec::new();
    for _ in 0..30 {
        answers.push(at("192.0.2.1").log_in(&wrong).await);
    }
    assert!(answers[..10].iter().all(|answer| answer.error() == 401));
    let limited = answers.iter().find(|answer| answer.error() == 429).unwrap();
    let wait = limited.headers["retry-after"].to_str().unwrap();
    assert!((1..=6).contains(&wait.parse::<u64>().unwrap()), "{wait}");
    assert_eq!(operator.session().await.status, 200);
    assert_eq!(at("192.0.2.1").log_in(&alice).await.status, 200);
    assert_eq!(
        at("192.0.2.2")
            .log_in(&admin.transport.root_credentials())
            .await
            .status,
        200
    );
}

#[tokio::test(start_paused = true)]
async fn finding_the_copies_of_an_object_needs_only_read_permissions() {
    let (root, _gateway) = with_gateway().await;
    assert_eq!(root.s3("PUT bucket=photos&key=a", "a").await.status, 200);
    for (name, policies, status) in [
        ("watcher", &["monitor"][..], 403),
        ("writer", &["readwrite"], 403),
        ("reader", &["monitor", "readonly"], 200),
        ("operator", &["admin"], 200),
    ] {
        let key = add_user(&root.admin, name, None).await;
        for policy in policies {
            let route = format!("policies/{policy}/attach");
            let attached = post(&root.admin, &route, json!({"user": name})).await;
            assert_eq!(attached.status, 200);
        }
        let browser = Browser::of(&root.admin, &key).await;
        let body = r#"{"bucket": "photos", "key": "a"}"#;
        let found = browser.send("POST /admin/v1/objects/where", body).await;
        assert_eq!(found.status, status, "{name}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_cookie_from_another_port_does_not_replace_the_session() {
    let admin = cluster();
    let mut root = Browser::of(&admin, &admin.transport.root_credentials()).await;
    let other = Browser::of(&admin, &add_user(&admin, "alice", None).await).await;
    root.cookie = format!("{}; {}", other.cookie, root.cookie);
    let session = root.session().await.json();
    assert_eq!(
        session["access_key"],
        admin.transport.root_credentials().user
    );
}

#[tokio::test(start_paused = true)]
async fn a_web_page_cannot_use_cached_basic_credentials() {
    let admin = starting();
    let RootCredentials { user, password } = &admin.transport.root_credentials();
    let pair = STANDARD.encode(format!("{user}:{password}"));
    for (origin, status) in [
        ("http://node1:9000", 403),
        ("http://node2:9001", 403),
        ("null", 403),
        // Its own origin is authenticated, and reaches the router.
        ("http://node1:9001", 404),
    ] {
        let request = Request::get("/admin/v1/nothing")
            .header("authorization", format!("Basic {pair}"))
            .header("host", "node1:9001")
            .header("origin", origin);
        assert_eq!(call(&admin, request, "").await.error(), status, "{origin}");
    }
}

#[tokio::test(start_paused = true)]
async fn any_key_survives_and_its_object_is_only_an_attachment() {
    let (root, _gateway) = with_gateway().await;
    let keys = [
        "..",
        ".",
        "a/../b",
        "b",
        "a//b",
        "a/b",
        "/b",
        "a +%2F?#&\u{e9}\"<i>\r\n",
    ];
    let line = |method: &str, key: &str| format!("{method} bucket=photos&key={}", encode(key));
    for key in keys {
        assert_eq!(root.s3(&line("PUT", key), key).await.status, 200, "{key}");
    }
    for key in keys {
        let response = root.s3(&line("GET", key), "").await;
        let header = |name: &str| response.headers[name].to_str().unwrap();
        assert_eq!(response.body, key);
        assert_eq!(header("content-type"), "application/octet-stream");
        assert_eq!(header("x-enfilade-content-type"), "text/html");
        assert_eq!(header("x-content-type-options"), "nosniff");
        assert!(header("content-disposition").starts_with("attachment; filename*="));
        assert!(header("content-security-policy").starts_with("sandbox;"));
    }
}

#[tokio::test(start_paused = true)]
async fn an_ambiguous_request_is_refused() {
    let (root, _gateway) = with_gateway().await;
    for line in [
        "DELETE bucket=photos&key=",
        "DELETE bucket=&key=photos",
        "DELETE key=photos",
        "DELETE bucket=photos%2F",
        "DELETE bucket=photos&key=a&key=b",
        "DELETE bucket=photos&key=%ff",
        "GET bucket=photos&key=a&response-content-type=text%2Fhtml",
    ] {
        assert_eq!(root.s3(line, "").await.error(), 400, "{line}");
    }
    assert_eq!(root.s3("HEAD bucket=photos", "").await.status, 200);
}

#[tokio::test(start_paused = true)]
async fn policies_see_the_address_and_the_transport_of_the_browser() {
    let (root, gateway) = with_gateway().await;
    let document = json!({"Version": "2012-10-17", "Statement": [{
        "Effect": "Allow", "Action": "s3:ListBucket", "Resource": "*",
        "Condition": {
            "IpAddress": {"aws:SourceIp": "192.0.2.0/24"},
            "Bool": {"aws:SecureTransport": "true"},
        },
    }]});
    let policy = json!({"name": "office", "document": document.to_string()});
    assert_eq!(post(&root.admin, "policies", policy).await.status, 200);
    let key = add_user(&root.admin, "alice", Some("office")).await;
    gateway.view().refresh().await.unwrap();
    root.admin.security.ingress.set_rules(Rules {
        plaintext_from: vec!["192.0.2.0/24".parse().unwrap()],
        ..Rules::default()
    });
    for (peer, secure, status, allowed) in [
        ("192.0.2.7", true, 200, json!(["s3:ListBucket"])),
        ("192.0.2.7", false, 403, json!([])),
        ("198.51.100.7", true, 403, json!([])),
    ] {
        let mut browser = Browser::new(&root.admin);
        let peer = peer.parse().ok();
        browser.client = Client { peer, secure };
        assert_eq!(browser.log_in(&key).await.status, 200);
        let listed = browser.s3("GET bucket=photos&list-type=2", "").await;
        assert_eq!(listed.status, status, "{peer:?} {secure}");
        assert_eq!(browser.s3("PUT bucket=photos&key=a", "a").await.status, 403);
        let question = json!({"bucket": "photos", "actions": ["s3:ListBucket", "s3:PutObject"]});
        let answer = browser.post("allowed", question).await.json();
        assert_eq!(answer["allowed"], allowed);
    }
}

#[tokio::test(start_paused = true)]
async fn a_share_link_points_at_the_s3_port_and_expires() {
    let (root, _gateway) = with_gateway().await;
    let share = |expires_s: u64| json!({"bucket": "photos", "key": "a/..", "expires_s": expires_s});
    let link = root.post("share", share(60)).await.json();
    let url = link["url"].as_str().unwrap();
    assert!(
        url.starts_with("http://node1:9000/photos%2Fa%2F..?"),
        "{url}"
    );
    assert!(url.contains("&X-Amz-Expires=60&"), "{url}");
    for expires_s in [0, 604_801] {
        assert_eq!(root.post("share", share(expires_s)).await.error(), 400);
    }
}

#[tokio::test(start_paused = true)]
async fn a_process_without_a_gateway_says_so() {
    let admin = cluster();
    admin.ready.set(()).unwrap();
    let root = Browser::of(&admin, &admin.transport.root_credentials()).await;
    let refused = root.s3("GET ", "").await;
    assert_eq!(refused.error(), 501);
    let session = root.session().await.json();
    assert_eq!(session["objects_unavailable"], refused.json()["error"]);
}
