//! Documents: conditions, limits, and their ties to buckets (PROTOCOLS 6).

use bytes::Bytes;
use enfilade_placement::BucketId;

use super::harness::{Root, birth};
use super::restore::restore;
use crate::api::command::Versioning;
use crate::api::document::{
    BODY_MAX, CLUSTER_RESERVE, DocumentEdit, DocumentKey, DocumentQuery, NAME_MAX, OBJECT_LOCK,
    TOTAL_MAX,
};
use crate::api::level::Level;
use crate::api::root::{Bucket, RootCommand, RootOutcome, RootRefusal, RootReply};
use crate::root::documents;
use crate::rows::Txn;

const DONE: RootOutcome = Ok(RootReply::Done);
const STALE: RootOutcome = Err(RootRefusal::StaleDocument);
const NEEDS_VERSIONING: RootOutcome = Err(RootRefusal::ObjectLockNeedsVersioning);

fn root() -> Root {
    let mut root = Root::unborn();
    let init = RootCommand::InitAt(birth(), Level::new(2));
    assert_eq!(root.command(init), DONE);
    root
}

fn user(name: &str) -> DocumentKey {
    DocumentKey::cluster("user", name)
}

fn edit(edits: impl IntoIterator<Item = DocumentEdit>) -> RootCommand {
    RootCommand::EditDocuments {
        edits: edits.into_iter().collect(),
        expected: None,
    }
}

fn revision(root: &Root, key: &DocumentKey) -> Option<u64> {
    let document = documents::get(&root.rows, key).unwrap();
    document.map(|document| document.revision)
}

fn create(name: &str, versioning: Versioning, kinds: &[&str]) -> RootCommand {
    let document = |kind: &&str| ((*kind).to_owned(), Bytes::from_static(b"body"));
    RootCommand::CreateBucketWith {
        name: name.to_owned(),
        owner: "account:1".to_owned(),
        created_ms: 1,
        versioning,
        documents: kinds.iter().map(document).collect(),
    }
}

fn bucket(outcome: RootOutcome) -> Bucket {
    match outcome {
        Ok(RootReply::Bucket(bucket)) => bucket,
        other => panic!("{other:?}"),
    }
}

fn set_versioning(versioning: Versioning) -> RootCommand {
    let name = "b".to_owned();
    RootCommand::SetVersioning { name, versioning }
}

fn end_versioning(root: &mut Root, pending: &Bucket) {
    bucket(root.command(RootCommand::EndSetVersioning {
        bucket: pending.id,
        revision: pending.revision,
    }));
}

fn end_delete(root: &mut Root, name: &str, empty: bool) {
    let name = name.to_owned();
    let fenced = bucket(root.command(RootCommand::BeginDeleteBucket { name }));
    let end = RootCommand::EndDeleteBucket {
        bucket: fenced.id,
        revision: fenced.revision,
        empty,
    };
    root.command(end).unwrap();
}

#[test]
fn repeating_the_bootstrap_does_not_raise_an_existing_cluster() {
    assert_eq!(root().view().level, 2);
    let mut old = Root::new();
    let again = old.idle(RootCommand::InitAt(birth(), Level::new(2)));
    assert!(matches!(again, Err(RootRefusal::Born(_))));
    assert_eq!(old.view().level, 1);
}

#[test]
fn edits_are_atomic_and_conditional() {
    let mut root = root();
    let put = |name| DocumentEdit::put(user(name), "body");
    assert_eq!(root.command(edit([put("a").expecting(0)])), DONE);
    assert_eq!(root.idle(edit([put("b"), put("a").expecting(0)])), STALE);
    assert_eq!(root.idle(edit([put("b").expecting(1)])), STALE);
    assert_eq!(revision(&root, &user("b")), None);
    let whole = |expected| RootCommand::EditDocuments {
        edits: vec![put("b")],
        expected: Some(expected),
    };
    assert_eq!(root.idle(whole(0)), STALE);
    assert_eq!(root.command(whole(1)), DONE);

    // A recreated document does not satisfy a condition on its predecessor.
    let delete = || DocumentEdit::delete(user("a"));
    assert_eq!(root.command(edit([delete().expecting(1)])), DONE);
    assert_eq!(root.idle(edit([delete()])), DONE);
    assert_eq!(root.command(edit([put("a")])), DONE);
    assert_eq!(root.idle(edit([delete().expecting(1)])), STALE);
}

#[test]
fn kind_and_name_do_not_run_together() {
    let mut root = root();
    let key = DocumentKey::cluster("use", "ra");
    assert_eq!(root.command(edit([DocumentEdit::put(key, "body")])), DONE);
    assert_eq!(revision(&root, &user("a")), None);
}

#[test]
fn oversized_documents_and_names_are_refused() {
    let mut root = root();
    let put = |name: &str, len| edit([DocumentEdit::put(user(name), vec![0; len])]);
    assert_eq!(root.command(put("a", BODY_MAX)), DONE);
    for command in [put("a", BODY_MAX + 1), put(&"n".repeat(NAME_MAX + 1), 1)] {
        let refused = root.idle(command);
        assert!(matches!(refused, Err(RootRefusal::DocumentLimit(_))));
    }
}

#[test]
fn buckets_cannot_use_the_space_reserved_for_identities() {
    let mut root = root();
    let id = bucket(root.command(create("b", Versioning::Off, &[]))).id;
    // Skips the harness's checks, which read every row after each command.
    let mut apply = |one: DocumentEdit| {
        let envelope = root.envelope(edit([one]));
        let mut txn = Txn::new(&root.rows);
        let outcome = crate::root::apply(&mut txn, &envelope).unwrap();
        let writes = txn.into_writes();
        root.rows.commit(writes);
        outcome.is_ok()
    };
    let body = Bytes::from(vec![0; BODY_MAX]);
    let of_bucket = |n: u64| DocumentKey::bucket(id, &n.to_string());
    let mut fill = |key: &dyn Fn(u64) -> DocumentKey| {
        let fits = |n: &u64| apply(DocumentEdit::put(key(*n), body.clone()));
        (0..1000).take_while(fits).count() as u64
    };
    let max = BODY_MAX as u64;
    assert_eq!(fill(&of_bucket), (TOTAL_MAX - CLUSTER_RESERVE) / max - 1);
    assert_eq!(fill(&|n| user(&n.to_string())), CLUSTER_RESERVE / max);
    assert!(apply(DocumentEdit::put(of_bucket(0), "smaller")));
}

#[test]
fn documents_are_created_and_deleted_with_their_bucket() {
    let mut root = root();
    let acl = |id| DocumentKey::bucket(id, "acl");
    let first = bucket(root.command(create("b", Versioning::Off, &["acl", "policy"]))).id;
    let other = bucket(root.command(create("c", Versioning::Off, &["acl"]))).id;
    end_delete(&mut root, "b", false);
    assert!(revision(&root, &acl(first)).is_some());
    end_delete(&mut root, "b", true);
    assert_eq!(revision(&root, &acl(first)), None);
    assert!(revision(&root, &acl(other)).is_some());
    let late = root.idle(edit([DocumentEdit::put(acl(first), "body")]));
    assert!(matches!(late, Err(RootRefusal::NotFound(_))));
}

#[test]
fn a_guarded_command_does_not_reach_a_recreated_bucket() {
    let mut root = root();
    let guarded = |id: BucketId, command| RootCommand::IfBucket {
        name: "b".to_owned(),
        id,
        command: Box::new(command),
    };
    let delete = |name: &str| RootCommand::BeginDeleteBucket { name: name.into() };
    let old = bucket(root.command(create("b", Versioning::Off, &[]))).id;
    end_delete(&mut root, "b", true);
    let new = bucket(root.command(create("b", Versioning::Off, &[]))).id;
    bucket(root.command(create("c", Versioning::Off, &[])));
    let refused = root.idle(guarded(old, delete("b")));
    assert!(matches!(refused, Err(RootRefusal::NotFound(_))));
    for command in [delete("c"), RootCommand::PauseMoves(true)] {
        let refused = root.idle(guarded(new, command));
        assert!(matches!(refused, Err(RootRefusal::Unfit(_))));
    }
    assert!(bucket(root.command(guarded(new, delete("b")))).deleting);
}

#[test]
fn object_lock_needs_versioning_and_keeps_it_enabled() {
    let mut root = root();
    let unversioned = create("b", Versioning::Off, &[OBJECT_LOCK]);
    assert_eq!(root.idle(unversioned), NEEDS_VERSIONING);
    let id = bucket(root.command(create("b", Versioning::Off, &[]))).id;
    let key = DocumentKey::bucket(id, OBJECT_LOCK);
    let lock = edit([DocumentEdit::put(key.clone(), "body")]);
    for versioning in [
        Versioning::Enabled,
        Versioning::Suspended,
        Versioning::Enabled,
    ] {
        let pending = bucket(root.command(set_versioning(versioning)));
        assert_eq!(root.idle(lock.clone()), NEEDS_VERSIONING);
        end_versioning(&mut root, &pending);
    }
    assert_eq!(root.command(lock), DONE);
    for versioning in [Versioning::Suspended, Versioning::Off] {
        assert_eq!(root.idle(set_versioning(versioning)), NEEDS_VERSIONING);
    }
    assert!(root.idle(edit([DocumentEdit::delete(key)])).is_err());
}

/// PROTOCOLS 9.
#[test]
fn a_restore_reaches_the_floor_keeps_documents_and_reuses_no_revision() {
    let mut old = Root::new();
    old.join(None).unwrap();
    assert_eq!(restore(&old).view().level, 4);

    let mut root = root();
    root.join(None).unwrap();
    let id = bucket(root.command(create("b", Versioning::Off, &["acl"]))).id;
    let put = |key| edit([DocumentEdit::put(key, "body")]);
    assert_eq!(root.command(put(user("a"))), DONE);
    let mut restored = restore(&root);
    assert_eq!(restored.view().level, 4);
    let page = |root: &Root, query| documents::page(&root.rows, &query).unwrap();
    let all = |root: &Root| page(root, DocumentQuery::Scan(None)).entries;
    assert_eq!(all(&restored), all(&root));

    // The lost incarnation went on. A cache that followed it must start over.
    assert_eq!(root.command(put(user("lost"))), DONE);
    let lost = revision(&root, &user("lost")).unwrap();
    let next = page(&restored, DocumentQuery::Since(lost)).next;
    assert_eq!(next, Some(DocumentQuery::Scan(None)));

    // During the recovery, credentials can be changed but buckets cannot.
    assert_eq!(restored.command(put(user("a"))), DONE);
    assert!(revision(&restored, &user("a")).unwrap() > lost);
    let refused = restored.idle(put(DocumentKey::bucket(id, "acl")));
    assert_eq!(refused, Err(RootRefusal::Recovering));
}
