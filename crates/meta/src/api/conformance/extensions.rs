//! Checks of documents and extensions.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use enfilade_placement::UploadId;

use super::Subject;
use super::splits::split;
use crate::api::command::{Conditions, KeyOp, KeyReply, Versioning};
use crate::api::document::{BODY_MAX, DocumentEdit, DocumentKey, OBJECT_LOCK};
use crate::api::extension::{Acl, Extension, Extensions, OwnedBy};
use crate::api::key::ObjectKey;
use crate::api::record::Attributes;
use crate::api::root::{RootCommand, RootRefusal, RootReply};
use crate::client::documents::DocumentCache;

fn owned_by(owner: &str) -> Extensions {
    Extensions::from_iter([Extension::Acl(Acl {
        owner: owner.to_owned(),
        grants: Vec::new(),
    })])
}

pub(super) async fn edits_reach_every_cache(subject: &Subject) {
    let [writer, reader] = [(); 2].map(|()| DocumentCache::new(Arc::clone(&subject.client)));
    let kind = subject.name("kind");
    let key = |n: u8| DocumentKey::cluster(&kind, &n.to_string());
    // More than one page.
    let edits = (0..10).map(|n| DocumentEdit::put(key(n), vec![n; BODY_MAX]));
    let written = writer.edit(&subject.env, edits.collect(), None).await;
    let written = written.unwrap().unwrap();
    assert_eq!(written.of_kind(&kind).count(), 10);
    assert!(reader.refresh().await.unwrap() == written);

    let delete = || vec![DocumentEdit::delete(key(3))];
    let expected = Some(written.revision());
    let deleted = writer.edit(&subject.env, delete(), expected).await;
    let deleted = deleted.unwrap().unwrap();
    assert!(deleted.get(&key(3)).is_none());
    assert!(reader.refresh().await.unwrap() == deleted);
    let stale = reader.edit(&subject.env, delete(), expected).await.unwrap();
    assert_eq!(stale.err(), Some(RootRefusal::StaleDocument));
}

pub(super) async fn a_bucket_created_with_object_lock_keeps_versions(subject: &Subject) {
    let name = subject.name("locked");
    let create = RootCommand::CreateBucketWith {
        name: name.clone(),
        owner: "owner".to_owned(),
        created_ms: 1,
        versioning: Versioning::Enabled,
        documents: vec![(OBJECT_LOCK.to_owned(), Bytes::from_static(b"lock"))],
    };
    let Ok(RootReply::Bucket(bucket)) = subject.root(create).await else {
        panic!("the bucket was not created");
    };
    let view = subject.client.watch(0, Duration::ZERO).await.unwrap();
    assert_eq!(view.buckets[&name], bucket);
    let put = subject.put(&bucket, "k", subject.object("data")).await;
    assert!(matches!(put, Ok(KeyReply::Put { versioned, .. }) if versioned));
    let cache = DocumentCache::new(Arc::clone(&subject.client));
    let documents = cache.refresh().await.unwrap();
    let kinds = documents.of_bucket(bucket.id).map(|(kind, _)| kind);
    assert_eq!(kinds.collect::<Vec<_>>(), [OBJECT_LOCK]);

    // A guarded deletion runs to its end, as an unguarded one does.
    let delete = RootCommand::IfBucket {
        name: name.clone(),
        id: bucket.id,
        command: Box::new(RootCommand::BeginDeleteBucket { name }),
    };
    assert_eq!(subject.root(delete).await, Err(RootRefusal::BucketNotEmpty));
}

pub(super) async fn extensions_survive_a_split(subject: &Subject) {
    let bucket = subject.bucket("owners").await;
    let mut entries = Vec::new();
    for (key, extensions) in [
        ("z", owned_by("zoe")),
        ("b", Extensions::default()),
        ("a", owned_by("ann")),
    ] {
        let op = KeyOp::Put {
            object: subject.object("data"),
            conditions: Conditions::default(),
        };
        let op = op.with(extensions);
        let Ok(KeyReply::Put { stamp, .. }) = subject.write(subject.id(), &bucket, key, op).await
        else {
            panic!("{key} was not written");
        };
        entries.push((key.to_owned(), OwnedBy::Version(stamp)));
    }
    let upload = UploadId::new(subject.env.random.next_u128());
    let create = KeyOp::CreateUpload {
        upload,
        created_ms: 5,
        attributes: Attributes::default(),
        checksum: None,
    };
    let create = create.with(owned_by("uma"));
    let created = subject.write(subject.id(), &bucket, "u", create).await;
    assert_eq!(created, Ok(KeyReply::UploadCreated));
    entries.extend(["u", "missing"].map(|key| (key.to_owned(), OwnedBy::Upload(upload))));

    split(subject, &bucket, "m").await;
    let owners = subject.client.owners(bucket.id, entries).await.unwrap();
    let owners: Vec<_> = owners.iter().map(Option::as_deref).collect();
    assert_eq!(owners, [Some("zoe"), None, Some("ann"), Some("uma"), None]);
    let at = ObjectKey::new(bucket.id, "u");
    let (record, extensions) = subject.client.upload(&at, upload).await.unwrap().unwrap();
    assert_eq!((record.created_ms, extensions), (5, owned_by("uma")));
}
