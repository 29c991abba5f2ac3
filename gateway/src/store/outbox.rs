//! The table from a change and its origin to the outbox messages that commit with it.

use std::net::IpAddr;

use bytes::Bytes;
use enfilade_meta::api::class::BucketStorage;
use enfilade_meta::api::command::{Position, Versioning};
use enfilade_meta::api::extension::{Amendment, Extensions};
use enfilade_meta::api::record::ObjectRecord;
use enfilade_meta::api::residency::{RemoteId, ReplicationState, Restore};
use enfilade_meta::api::root::Bucket;
use enfilade_meta::api::work::{Message, Queue};

use super::class::is_chosen;
use super::event::{Event, TRANSITION};
use super::replication::{self, Deletion, Intent, Replicated};
use super::rules::extraction::Setting;
use super::rules::notification::Subscriptions;
use super::text::tags::Tags;
use super::tier::lift::lifts;
use super::{Store, StoreResult, Write, nas};

/// The source of a change.
#[derive(Clone, Copy)]
pub(crate) enum Origin<'a> {
    Client(Actor<'a>),
    /// Another site, which replicates its change to a stored version.
    Site(Actor<'a>),
    /// A job, or a gateway's own bookkeeping.
    Cluster,
}

/// A caller, as events name it.
#[derive(Clone, Copy)]
pub(crate) struct Actor<'a> {
    pub(crate) principal: &'a str,
    pub(crate) address: Option<IpAddr>,
    pub(crate) request_id: Option<u64>,
}

/// The way in which an object was created.
#[derive(Clone, Copy)]
pub(crate) enum Creation {
    Put,
    Form,
    Copy,
    Multipart,
}

/// The meaning of a command for the rules of its bucket.
#[derive(Clone, Copy)]
pub(crate) enum Change<'a> {
    /// A new object with these tags and extensions.
    Created(Creation, &'a Tags, &'a Extensions),
    /// A version with these extensions, from an import or a recovery.
    Adopted(&'a Extensions),
    /// The delete of a key or of a named version.
    Deleted {
        is_named: bool,
        deletion: &'a Deletion,
        /// The version, if the delete bypasses its governance retention.
        bypassed: Option<&'a ObjectRecord>,
    },
    /// A lifecycle rule expires the version in this position.
    Expired(Position),
    /// A change to a version in place.
    Amended(&'a ObjectRecord, &'a Amendment),
    /// As [`Self::Amended`], for the removal of all tags.
    Untagged(&'a ObjectRecord, &'a Amendment),
    /// The step with which a lifecycle rule gives a version this storage class or tier.
    Transitioned(&'a str),
    /// A read that brings the version back to its drives or its class.
    ReadRecalls,
    /// A version is queued for a destination again.
    Requeued(RemoteId, Intent),
    /// A version could not be read for extraction.
    ExtractionFailed,
    /// A change that no rule concerns, such as one to an open upload.
    Internal,
}

/// The messages of a write to `bucket`, which has the current settings.
///
/// # Errors
/// When a setting for replication or events does not parse, because their messages would be lost,
/// or when only the bucket's NAS volume may make the change.
pub(super) fn messages(
    store: &Store,
    bucket: &Bucket,
    write: &Write<'_>,
) -> StoreResult<Vec<Message>> {
    let is_plain = match write.change {
        // A bucket that has returned to the built-in class has no document about it.
        Change::Created(.., extensions) => extensions.class().is_none(),
        Change::Deleted { bypassed, .. } => bypassed.is_none(),
        _ => false,
    };
    let mut outbox = Outbox {
        store,
        bucket,
        key: write.key,
        origin: write.origin,
        messages: Vec::new(),
    };
    if !is_plain || store.is_configured(bucket) {
        outbox.add(write.change)?;
        outbox.messages.extend(nas::admit(store, bucket, write)?);
    }
    if let Change::Created(.., extensions) = write.change
        && super::class::may_predate_default(store, &write.op, extensions)
    {
        outbox.queue(Queue::Reencoding, b"");
    }
    Ok(outbox.messages)
}

struct Outbox<'a> {
    store: &'a Store,
    bucket: &'a Bucket,
    key: &'a str,
    origin: Origin<'a>,
    messages: Vec<Message>,
}

impl Outbox<'_> {
    fn add(&mut self, change: Change<'_>) -> StoreResult<()> {
        let is_versioned = self.bucket.versioning != Versioning::Off;
        match change {
            Change::Created(creation, tags, extensions) => {
                self.place();
                self.reencode(extensions);
                self.extract(extensions);
                if extensions.replica().is_none() {
                    self.replicate(Replicated::Object(tags))?;
                }
                let event = match creation {
                    Creation::Put => "ObjectCreated:Put",
                    Creation::Form => "ObjectCreated:Post",
                    Creation::Copy => "ObjectCreated:Copy",
                    Creation::Multipart => "ObjectCreated:CompleteMultipartUpload",
                };
                self.notify(event, Some(extensions.class_name()))?;
            }
            // It is not new, and has no local data to place or re-encode. A backfill replicates it.
            Change::Adopted(extensions) => self.extract(extensions),
            Change::Deleted {
                is_named,
                deletion,
                bypassed,
            } => {
                if let Some(record) = bypassed {
                    self.messages.extend(lifts(self.store, record));
                }
                let removal = deletion.removal.as_ref();
                let (event, replicated) = match (is_versioned, is_named) {
                    (false, _) => ("ObjectRemoved:Delete", Replicated::KeyDeleted(removal)),
                    (true, true) => ("ObjectRemoved:Delete", Replicated::VersionDeleted(removal)),
                    (true, false) => ("ObjectRemoved:DeleteMarkerCreated", Replicated::Marker),
                };
                if deletion.is_replicated {
                    self.replicate(replicated)?;
                }
                self.notify(event, None)?;
            }
            // As in S3, each site expires versions by its own rules.
            Change::Expired(Position::Current) if is_versioned => {
                self.notify("LifecycleExpiration:DeleteMarkerCreated", None)?;
            }
            Change::Expired(_) => self.notify("LifecycleExpiration:Delete", None)?,
            Change::Amended(record, change) => self.amend(record, change, "ObjectTagging:Put")?,
            Change::Untagged(record, change) => {
                self.amend(record, change, "ObjectTagging:Delete")?
            }
            Change::Transitioned(class) => self.notify(TRANSITION, Some(class))?,
            Change::ReadRecalls => self.queue(Queue::Recalls, b"recall"),
            Change::Requeued(remote, intent) => self.messages.push(intent.message(remote, None)),
            Change::ExtractionFailed => self.queue(Queue::ExtractionRetries, b""),
            Change::Internal => {}
        }
        Ok(())
    }

    fn amend(
        &mut self,
        record: &ObjectRecord,
        change: &Amendment,
        tag_event: &str,
    ) -> StoreResult<()> {
        let is_requested = !matches!(self.origin, Origin::Cluster);
        let is_original = record.extensions().replica().is_none();
        let is_replicated = match self.origin {
            Origin::Client(_) => !replication::is_passive(record),
            // Dates end any cycle, so the original passes tags on to its other destinations.
            Origin::Site(_) => is_original && matches!(change, Amendment::DatedTags { .. }),
            Origin::Cluster => false,
        };
        match change {
            Amendment::Tags(tags) | Amendment::DatedTags { tags, .. } if is_requested => {
                if is_replicated {
                    self.replicate(Replicated::Tags(tags))?;
                }
                self.notify(tag_event, None)?;
            }
            Amendment::LegalHold(_) | Amendment::Retention { .. } if is_requested => {
                self.messages.extend(lifts(self.store, record));
                if is_replicated {
                    self.replicate(Replicated::Lock(&record.attributes.tags))?;
                }
            }
            Amendment::Extension(_) if is_requested => self.notify("ObjectAcl:Put", None)?,
            Amendment::Restore(restore) if is_requested => {
                self.notify("ObjectRestore:Post", None)?;
                if let Some(Restore::Requested { .. }) = restore {
                    self.queue(Queue::Recalls, b"");
                }
            }
            Amendment::Attach { .. } => {
                if record.residency().restore.is_some() {
                    self.notify("ObjectRestore:Completed", None)?;
                }
                self.reencode(record.extensions());
            }
            Amendment::Replication {
                state: Some(ReplicationState::Failed),
                ..
            } => {
                self.notify("Replication:OperationFailedReplication", None)?;
            }
            Amendment::Tags(_)
            | Amendment::DatedTags { .. }
            | Amendment::LegalHold(_)
            | Amendment::Retention { .. }
            | Amendment::Extension(_)
            | Amendment::Restore(_)
            | Amendment::Replication { .. }
            | Amendment::Replace { .. }
            | Amendment::BeginCopy { .. }
            | Amendment::ConfirmCopy { .. }
            | Amendment::MarkCopy { .. }
            | Amendment::DropCopy { .. }
            | Amendment::DropLocal { .. }
            | Amendment::Migrate { .. }
            | Amendment::ChangeTier { .. }
            | Amendment::Relocate { .. }
            | Amendment::Reclassify { .. }
            | Amendment::Extracted(_)
            | Amendment::Accessed => {}
        }
        Ok(())
    }

    fn queue(&mut self, queue: Queue, body: &'static [u8]) {
        let body = Bytes::from_static(body);
        self.messages.push(Message { queue, body });
    }

    /// Has a tiering rule copy a new version without waiting for a scan.
    fn place(&mut self) {
        let policy = self.store.tiering_policy(self.bucket).ok().flatten();
        let rule = policy.as_ref().and_then(|policy| policy.rule_for(self.key));
        if rule.is_some_and(|rule| !rule.copies.is_empty() || rule.after_seconds == Some(0)) {
            self.queue(Queue::Placement, b"");
        }
    }

    /// Converts new local data if the bucket has changed its class since the write began. The scan
    /// of a conversion may have passed the key by then.
    fn reencode(&mut self, extensions: &Extensions) {
        let settings = BucketStorage::of(&self.store.view.documents(), self.bucket.id);
        // With unreadable settings, the entry waits until they are replaced.
        let is_current = settings.is_ok_and(|it| it.class_name() == extensions.class_name());
        if !is_chosen(extensions) && !is_current {
            self.queue(Queue::Reencoding, b"");
        }
    }

    fn extract(&mut self, extensions: &Extensions) {
        let setting = Setting::of(&self.store.view.documents(), self.bucket.id);
        if setting.map_or(true, |it| it.enabled && it.permits(extensions)) {
            self.queue(Queue::Extraction, b"");
        }
    }

    fn replicate(&mut self, change: Replicated<'_>) -> StoreResult<()> {
        let messages = replication::messages(self.store, self.bucket, self.key, change)?;
        self.messages.extend(messages);
        Ok(())
    }

    /// `class` is the storage class or tier that the version was written or moved to.
    fn notify(&mut self, name: &str, class: Option<&str>) -> StoreResult<()> {
        let (store, bucket) = (self.store, self.bucket);
        let Some(subscriptions) = store.config::<Subscriptions>(bucket)? else {
            return Ok(());
        };
        for webhook in subscriptions.webhooks() {
            if let Some(subscription) = subscriptions.find(webhook, name, self.key)
                && let Some(remote) = store.destination(webhook)?
            {
                let event = Event::new(store, bucket, name, &subscription.id, self.origin, class);
                let (queue, body) = (Queue::Notifications(remote.id), event.encode());
                self.messages.push(Message { queue, body });
            }
        }
        Ok(())
    }
}
