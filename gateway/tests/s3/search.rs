//! Search: paging, permissions, and jobs that an expression selects.

use enfilade_gateway::identity::Identities;
use enfilade_gateway::jobs::{self, JobReport, JobSpec, MoveAction};
use enfilade_gateway::search::{self, Requester, SearchError, SearchRequest, SearchResults};
use enfilade_meta::env::Env;
use serde_json::{Value, json};

use crate::support::client::{ACCESS_KEY, Client, SECRET_KEY, call};
use crate::support::cluster::Cluster;
use crate::tiering::fixture::{COLD, Fixture, Options};

fn request(expression: &str) -> SearchRequest {
    SearchRequest {
        bucket: "data".to_owned(),
        expression: expression.to_owned(),
        ..SearchRequest::default()
    }
}

async fn page(
    cluster: &Cluster,
    client: &Client,
    request: &SearchRequest,
) -> Result<SearchResults, SearchError> {
    let identities = Identities::new(
        enfilade_gateway::root_user::RootUser::new(ACCESS_KEY, SECRET_KEY),
        cluster.keyring.clone(),
    );
    let documents = cluster.gateway.view().documents();
    let credential = identities.resolve(&documents, &client.signer.access_key, None, 0);
    let requester = Requester {
        caller: credential.unwrap().caller,
        peer: Some([127, 0, 0, 1].into()),
        secure: false,
        headers: http::HeaderMap::new(),
    };
    cluster.gateway.search(requester, request).await
}

async fn objects(cluster: &Cluster, client: &Client, mut request: SearchRequest) -> Vec<Value> {
    let mut all = Vec::new();
    loop {
        let page = page(cluster, client, &request).await.unwrap();
        assert!(page.objects.len() <= request.limit.unwrap_or(1000) as usize);
        all.extend(
            page.objects
                .iter()
                .map(|json| serde_json::from_str::<Value>(json).unwrap()),
        );
        request.after = page.next;
        if request.after.is_none() {
            return all;
        }
    }
}

async fn keys(cluster: &Cluster, client: &Client, request: SearchRequest) -> Vec<String> {
    let all = objects(cluster, client, request).await.into_iter();
    all.map(|object| object["key"].as_str().unwrap().to_owned())
        .collect()
}

async fn put(client: &Client, key: &str, tags: &str) {
    let put = call("PUT", &format!("/data/{key}")).header("x-amz-tagging", tags);
    let put = put.header("x-amz-meta-camera", "a7").body("bytes");
    client.send(put).await.expect(200);
}

async fn enable_versioning(client: &Client) {
    let body = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";
    let request = call("PUT", "/data").query("versioning", "").body(body);
    client.send(request).await.expect(200);
}

fn policy(statements: Value) -> String {
    json!({"Version": "2012-10-17", "Statement": statements}).to_string()
}

#[tokio::test(start_paused = true)]
async fn only_current_objects_are_found_at_every_page_size() {
    let cluster = Cluster::start().await;
    let root = cluster.bucket("data").await;
    enable_versioning(&root).await;
    for key in ["a", "ab", "b", "deleted", "replaced"] {
        put(&root, key, "show=north").await;
    }
    put(&root, "replaced", "show=south").await;
    root.delete("/data/deleted").await.expect(204);
    root.send(call("POST", "/data/open").query("uploads", ""))
        .await
        .expect(200);
    for limit in [Some(1), Some(2), None] {
        let north = SearchRequest {
            limit,
            ..request("tags.show = 'north'")
        };
        assert_eq!(keys(&cluster, &root, north).await, ["a", "ab", "b"]);
    }
    assert_eq!(
        keys(&cluster, &root, request("")).await,
        ["a", "ab", "b", "replaced"]
    );
    let exactly = |key: &str| SearchRequest {
        key: Some(key.to_owned()),
        ..request("")
    };
    let found = objects(&cluster, &root, exactly("a")).await;
    let [object] = &found[..] else {
        panic!("{found:?}")
    };
    assert_eq!(
        (&object["size"], &object["location"]),
        (&json!(5), &json!("local"))
    );
    assert_eq!(object["tags"], json!({"show": "north"}));
    assert_eq!(object["meta"], json!({"camera": "a7"}));
    for absent in ["deleted", "rep", ""] {
        assert!(keys(&cluster, &root, exactly(absent)).await.is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn bad_requests_are_refused() {
    let cluster = Cluster::start().await;
    let root = cluster.bucket("data").await;
    cluster.bucket("other").await;
    put(&root, "a", "show=north").await;
    let one = SearchRequest {
        limit: Some(1),
        ..request("")
    };
    let after = page(&cluster, &root, &one).await.unwrap().next;
    let (other, absent) = ("other".to_owned(), "absent".to_owned());
    for (request, status) in [
        (request("size >"), 400),
        (request("shows = 1"), 400),
        (
            SearchRequest {
                limit: Some(0),
                ..request("")
            },
            400,
        ),
        (
            SearchRequest {
                prefix: "x".repeat(1025),
                ..request("")
            },
            400,
        ),
        (
            SearchRequest {
                after: Some("x".to_owned()),
                ..request("")
            },
            400,
        ),
        (
            SearchRequest {
                bucket: other,
                after,
                ..request("")
            },
            400,
        ),
        (
            SearchRequest {
                bucket: absent,
                ..request("")
            },
            404,
        ),
    ] {
        let error = page(&cluster, &root, &request).await.unwrap_err();
        assert_eq!(error.status, status, "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_caller_learns_nothing_about_objects_and_tags_that_it_may_not_read() {
    let cluster = Cluster::start().await;
    let root = cluster.bucket("data").await;
    for key in ["a/1", "a/open", "a/secret", "b/1"] {
        put(&root, key, &format!("name={}", &key[2..])).await;
    }
    let resource = |keys: &str| format!("arn:aws:s3:::data{keys}");
    let own = policy(json!([
        {"Effect": "Allow", "Action": "s3:ListBucket", "Resource": resource(""),
         "Condition": {"StringLike": {"s3:prefix": "a/*"}}},
        {"Effect": "Allow", "Action": "s3:GetObject", "Resource": resource("/*")},
        {"Effect": "Allow", "Action": "s3:GetObjectTagging", "Resource": resource("/a/open")},
    ]));
    let user = cluster.user("user", Some(&own)).await;
    let denial = policy(json!([
        {"Effect": "Deny", "Principal": "*", "Action": "s3:GetObject", "Resource": resource("/*"),
         "Condition": {"StringEquals": {"s3:ExistingObjectTag/name": "secret"}}},
    ]));
    let put_policy = call("PUT", "/data").query("policy", "").body(denial);
    root.send(put_policy).await.expect(204);
    cluster.refresh().await;
    let stranger = cluster.account("stranger").await;
    for client in [&user, &stranger] {
        let error = page(&cluster, client, &request("")).await.unwrap_err();
        assert_eq!(error.status, 403, "{error}");
    }
    let within = |expression: &str| SearchRequest {
        prefix: "a/".to_owned(),
        limit: Some(1),
        ..request(expression)
    };
    let found = objects(&cluster, &user, within("")).await;
    let seen: Vec<_> = found
        .iter()
        .map(|one| json!([one["key"], one.get("tags")]))
        .collect();
    assert_eq!(
        seen,
        [json!(["a/1", null]), json!(["a/open", {"name": "open"}])]
    );
    for expression in ["tags.name <> ''", "tags.name IS MISSING OR size > 0"] {
        assert_eq!(keys(&cluster, &user, within(expression)).await, ["a/open"]);
    }
    assert!(
        keys(&cluster, &user, within("key = 'a/secret'"))
            .await
            .is_empty()
    );
    // The token is the same in length, and present, whether or not a hidden match follows.
    let mut lengths = Vec::new();
    for expression in ["key = 'a/1'", "key IN ('a/open', 'a/secret')"] {
        let first = page(&cluster, &user, &within(expression)).await.unwrap();
        lengths.push(first.next.unwrap().len());
    }
    assert_eq!(lengths[0], lengths[1]);
}

fn selected(fixture: &Fixture, action: MoveAction, expression: &str) -> JobSpec {
    let mut spec = fixture.spec(action, COLD, Options::default());
    if let JobSpec::Move { condition, .. } = &mut spec {
        let documents = fixture.cluster.gateway.view().documents();
        *condition = Some(search::condition(&documents, expression, 0));
    }
    spec
}

#[tokio::test(start_paused = true)]
async fn a_job_moves_what_a_search_finds() {
    let fixture = Fixture::start().await;
    let (cluster, root) = (&fixture.cluster, &fixture.client);
    enable_versioning(root).await;
    for (key, show) in [
        ("a", "north"),
        ("b", "north"),
        ("b", "south"),
        ("c", "north"),
        ("d", "west"),
    ] {
        put(root, key, &format!("show={show}")).await;
    }
    let run = async |action, expression: &str| {
        let job = cluster.job(selected(&fixture, action, expression)).await;
        assert_eq!(job.failed, 0, "{job:#?}");
        job.objects
    };
    assert_eq!(run(MoveAction::Premigrate, "key = 'd'").await, 1);
    assert_eq!(run(MoveAction::Migrate, "tags.show = 'north'").await, 2);
    let while_down = async || {
        let cold = request("location = 'migrated' AND class = 'COLD'");
        assert_eq!(keys(cluster, root, cold).await, ["a", "c"]);
    };
    fixture.unmounted(COLD, while_down).await;
    assert_eq!(
        run(MoveAction::Recall, "location = 'migrated' AND key > 'a'").await,
        1
    );
    let found = objects(cluster, root, request("")).await;
    let locations: Vec<_> = found.iter().map(|one| &one["location"]).collect();
    assert_eq!(
        locations,
        ["migrated", "local", "premigrated", "premigrated"]
    );
}

#[tokio::test(start_paused = true)]
async fn a_resumed_job_finishes_a_version_that_no_longer_matches() {
    resume_after_the_tag_is_gone(false).await;
}

#[tokio::test(start_paused = true)]
async fn the_child_of_a_split_finishes_a_version_that_no_longer_matches() {
    resume_after_the_tag_is_gone(true).await;
}

async fn resume_after_the_tag_is_gone(splits: bool) {
    let fixture = Fixture::start().await;
    let (cluster, root, mut id) = (&fixture.cluster, &fixture.client, None);
    put(root, "a", "show=north").await;
    let while_down = async || {
        let spec = selected(&fixture, MoveAction::Migrate, "tags.show = 'north'");
        let job = jobs::submit(&*cluster.metadata, &Env::real(), spec)
            .await
            .unwrap();
        cluster.run_jobs();
        cluster.job_until(job, |job| job.error.is_some()).await;
        let untag = call("DELETE", "/data/a").query("tagging", "");
        root.send(untag).await.expect(204);
        if splits {
            crate::jobs::split(cluster, "data", "a").await;
        }
        id = Some(job);
    };
    fixture.unmounted(COLD, while_down).await;
    let has_ended = |job: &JobReport| {
        fixture.tick();
        job.state.has_ended()
    };
    assert_eq!(cluster.job_until(id.unwrap(), has_ended).await.objects, 1);
    assert!(!fixture.record("a").await.is_local());
}
