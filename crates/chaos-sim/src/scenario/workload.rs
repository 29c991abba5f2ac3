//! The clients. Each request and its outcome go to the history.

use std::time::{Duration, SystemTime};

use anyhow::{Context as _, Result, bail, ensure};
use bytes::Bytes;
use chaos_check::body::{self, Body, Reading};
use chaos_check::history::{Action, Entry, Outcome};
use futures::future::try_join_all;
use rand::RngExt;
use tokio::time::{Instant, sleep};

use super::attributes::Attributes;
use super::model::{EXPIRING, KEPT, LOCKED, Lock, PLAIN, RETENTION, Version, Write};
use super::{CLIENTS, DAY, HOUR, MINUTE, SECOND, Scenario, ranges};
use crate::client::{OTHER_USER, Request, Response, Silence, USER, element, elements, request};
use crate::plan::Item;
use crate::world::{Host, trace};

/// The keys that clients compete for.
const KEYS: [&str; 8] = ["a/0", "a/1", "a/2", "a/3", "b/0", "b/1", "b/2", "b/3"];

/// The smallest part that is not the last.
const PART_MIN: usize = 5 << 20;

/// Errors by which the cluster may refuse a correct request for good.
const REFUSALS: [&str; 4] = [
    "QuotaExceeded",
    "RequestTimeout",
    "OperationAborted",
    "ConditionalRequestConflict",
];

/// A client's choice of gateway and speed for one operation.
#[derive(Clone, Copy)]
pub(super) struct Session {
    pub(super) client: u32,
    pub(super) gateway: Host,
    pub(super) pause: Duration,
    user: &'static str,
}

/// The response to a request, or its outcome if it failed.
type Attempt = Result<Response, Outcome>;

impl Session {
    pub(super) const fn new(client: u32, gateway: Host) -> Self {
        Self {
            client,
            gateway,
            pause: Duration::ZERO,
            user: USER,
        }
    }

    /// Sends a request. `expected` are the error codes that count as a response.
    async fn attempt(self, request: Request, expected: &[&str]) -> Result<Attempt> {
        Self::classify(self.send(request).await, expected)
    }

    async fn send(self, request: Request) -> Result<Response, Silence> {
        let request = request.paced(self.pause).signed_by(self.user);
        request.send(self.gateway).await
    }

    fn classify(sent: Result<Response, Silence>, expected: &[&str]) -> Result<Attempt> {
        let response = match sent {
            Ok(response) => response,
            Err(Silence::Broken(why, _)) => return Ok(Err(Outcome::Unknown { why })),
            Err(why) => {
                return Ok(Err(Outcome::Refused {
                    why: why.to_string(),
                }));
            }
        };
        let (status, code) = (response.status.as_u16(), response.code());
        let why = format!("{status} {code}: {}", element(response.text(), "Message"));
        if code == "QuotaExceeded" {
            trace::mark(Item::Quotas);
        }
        Ok(Err(match status {
            _ if expected.contains(&code) => return Ok(Ok(response)),
            200..300 if code.is_empty() => return Ok(Ok(response)),
            412 => Outcome::Conflict,
            507 => {
                trace::mark(Item::SmallDrives);
                Outcome::Refused { why }
            }
            200 | 503 => Outcome::Unknown { why },
            _ if REFUSALS.contains(&code) => Outcome::Refused { why },
            403 if code == "RequestTimeTooSkewed" && trace::has_occurred(Item::WrongClock) => {
                Outcome::Refused { why }
            }
            _ => bail!("a correct request got {why}"),
        }))
    }
}

fn outcome_of(attempt: &Attempt) -> Outcome {
    attempt
        .as_ref()
        .map_or_else(Clone::clone, |_| Outcome::Acked)
}

/// The objects in a listing, under the names that `name` gives them.
pub(super) fn entries(xml: &str, kind: &str, name: impl Fn(&str) -> String) -> Vec<Entry> {
    let entry = |xml: &str| Entry {
        key: name(xml),
        length: element(xml, "Size").parse().unwrap_or(u64::MAX),
        etag: element(xml, "ETag").to_owned(),
    };
    elements(xml, kind).into_iter().map(entry).collect()
}

impl Scenario {
    /// Lets all clients work through these gateways until `end`.
    pub(super) async fn work_all(&self, gateways: &[Host], end: Instant) -> Result<()> {
        let clients = (0..CLIENTS).map(|client| self.work(client, gateways, end));
        try_join_all(clients).await.map(drop)
    }

    async fn work(&self, client: u32, gateways: &[Host], end: Instant) -> Result<()> {
        while Instant::now() < end {
            let mut session = Session::new(client, self.pick(gateways));
            if self.plan.has(Item::Users) && client.is_multiple_of(2) {
                session.user = OTHER_USER;
            }
            if self.plan.has(Item::SlowClient) && self.is_disturbed.get() && self.chance(10) {
                session.pause = self.between(SECOND / 10..SECOND);
                trace::mark(Item::SlowClient);
            }
            let (bucket, key) = (self.pick(&self.buckets()), self.pick(&KEYS));
            let choice = self.dice().random_range(0..100);
            match choice {
                0..45 => self.write_any(session, bucket, key).await?,
                45..52 => self.delete(session, bucket, key).await.map(drop)?,
                52..57 => self.list(session, bucket).await.map(drop)?,
                57..75 if bucket != PLAIN => self.use_version(session).await?,
                _ => self.read_any(session).await?,
            }
            sleep(self.between(Duration::ZERO..SECOND / 4)).await;
        }
        Ok(())
    }

    /// Prepares a write of unique bytes, in parts of these lengths or in one request.
    pub(super) fn prepare(
        &self,
        (bucket, key): (&'static str, &str),
        lengths: &[usize],
        in_parts: bool,
    ) -> (Write, Body) {
        let begun = self.history.begin();
        let mut bytes = body::bytes(self.plan.seed, begun.number, 0, lengths.iter().sum());
        if self.plan.has(Item::Compression) && self.chance(50) {
            let half = bytes.slice(..bytes.len().min(4096) / 2);
            bytes = Bytes::from(half.repeat(bytes.len() / half.len() + 1)).slice(..bytes.len());
        }
        let mut rest = bytes.clone();
        let body = match in_parts {
            true => Body::Parts(lengths.iter().map(|len| rest.split_to(*len)).collect()),
            false => Body::Whole(rest),
        };
        let key = key.replace('#', &begun.number.to_string());
        let value = body::value(&body);
        (
            Write {
                bucket,
                key,
                begun,
                value,
                bytes,
                lock: Lock::None,
                attributes: Attributes::default(),
                life: 2 * DAY,
            },
            body,
        )
    }

    async fn write_any(&self, session: Session, bucket: &'static str, key: &str) -> Result<()> {
        let is_tight = self.plan.has(Item::SmallDrives);
        let kib = match self.dice().random_range(0..100) {
            // A locked version cannot be deleted to make room.
            _ if is_tight && bucket == LOCKED => 0..24,
            0..30 if !is_tight => 0..8,
            0..50 => 17..40,
            99 if !is_tight => 1000..1200,
            _ => 70..250,
        };
        let mut lengths = vec![self.dice().random_range(kib.start << 10..kib.end << 10) + 64];
        let in_parts = self.plan.has(Item::Multipart) && self.chance(20);
        if in_parts && !is_tight && self.chance(3) {
            lengths.insert(0, PART_MIN);
        }
        let key = match self.dice().random_range(0..10) {
            0 if self.plan.has(Item::Lifecycle) => format!("{EXPIRING}#"),
            // Objects that stay keep old volumes alive.
            1 => format!("{KEPT}#"),
            _ => key.to_owned(),
        };
        let (mut write, body) = self.prepare((bucket, &key), &lengths, in_parts);
        write.attributes = self.choose_attributes(write.begun.number);
        if bucket == LOCKED && self.chance(50) {
            (write.lock, write.life) = (Lock::Until(SystemTime::now() + RETENTION), RETENTION);
        } else if bucket == LOCKED && self.chance(30) {
            write.lock = Lock::Hold;
        }
        self.write(session, &write, body, self.chance(10))
            .await
            .map(drop)
    }

    /// Adds the headers of the features to the first request of a write.
    fn decorate(request: Request, write: &Write) -> Request {
        let request = write.attributes.add_to(request);
        match write.lock {
            Lock::None => request,
            Lock::Hold => request.header("x-amz-object-lock-legal-hold", "ON"),
            Lock::Until(end) => request
                .header("x-amz-object-lock-mode", "COMPLIANCE")
                .header(
                    "x-amz-object-lock-retain-until-date",
                    humantime::format_rfc3339_seconds(end),
                ),
        }
    }

    /// Writes an object, with `if_absent` only if the key has none.
    pub(super) async fn write(
        &self,
        session: Session,
        write: &Write,
        body: Body,
        if_absent: bool,
    ) -> Result<Outcome> {
        let (key, start) = (
            format!("{}/{}", write.bucket, write.key),
            self.history.now(),
        );
        self.expect_write(write);
        let last = match body {
            Body::Whole(bytes) => Ok(Self::decorate(request("PUT", &key), write).body(bytes)),
            Body::Parts(parts) => self.upload(session, write, parts).await?,
        };
        let attempt = match last {
            Ok(last) if if_absent => {
                session
                    .attempt(last.header("if-none-match", "*"), &[])
                    .await?
            }
            Ok(last) => session.attempt(last, &[]).await?,
            Err(outcome) => Err(Outcome::Refused {
                why: format!("a part: {outcome:?}"),
            }),
        };
        if let Err(Outcome::Refused { why }) = &attempt {
            let has_quota = write.bucket == PLAIN && self.plan.has(Item::Quotas);
            let is_tight = self.plan.has(Item::SmallDrives) || self.plan.has(Item::FullDrive);
            let is_excused = (has_quota || !why.contains("QuotaExceeded"))
                && (is_tight || !why.contains("507 "));
            ensure!(is_excused, "{key:?} was refused without a cause: {why}");
        }
        if let Ok(response) = &attempt {
            let etag = [response.header("etag"), element(response.text(), "ETag")];
            ensure!(
                etag.contains(&&*write.value.etag),
                "{key:?} was given the ETag {etag:?}"
            );
            if write.bucket != PLAIN {
                self.model
                    .borrow_mut()
                    .cover(write.bucket, &write.key, start);
                self.add_version(
                    write,
                    response.header("x-amz-version-id"),
                    session.client,
                    Outcome::Acked,
                );
                trace::mark(Item::Versions);
            }
        }
        let (value, outcome) = (write.value.clone(), outcome_of(&attempt));
        trace::note(format_args!(
            "put {key} of {} bytes: {outcome:?}",
            value.length
        ));
        let action = match if_absent {
            true => Action::Create { key, value },
            false => Action::Put { key, value },
        };
        self.history
            .finish(write.begun, session.client, action, outcome.clone());
        Ok(outcome)
    }

    /// Uploads the parts, and returns the request that completes the upload.
    async fn upload(
        &self,
        session: Session,
        write: &Write,
        parts: Vec<Bytes>,
    ) -> Result<Result<Request, Outcome>> {
        let to = |method| request(method, format_args!("{}/{}", write.bucket, write.key));
        let create = Self::decorate(to("POST").query("uploads", ""), write);
        let id = match session.attempt(create, &[]).await? {
            Ok(created) => element(created.text(), "UploadId").to_owned(),
            Err(outcome) => return Ok(Err(outcome)),
        };
        let mut xml = "<CompleteMultipartUpload>".to_owned();
        for (number, bytes) in (1..).zip(parts) {
            let part = to("PUT")
                .query("uploadId", &id)
                .query("partNumber", &format!("{number}"));
            let stored = match session.attempt(part.body(bytes), &[]).await? {
                Ok(stored) => stored,
                Err(outcome) => return Ok(Err(outcome)),
            };
            let etag = stored.header("etag");
            xml += &format!("<Part><PartNumber>{number}</PartNumber><ETag>{etag}</ETag></Part>");
        }
        trace::mark(Item::Multipart);
        Ok(Ok(to("POST")
            .query("uploadId", &id)
            .body(xml + "</CompleteMultipartUpload>")))
    }

    pub(super) async fn delete(
        &self,
        session: Session,
        bucket: &str,
        key: &str,
    ) -> Result<Outcome> {
        let (begun, start, path) = (
            self.history.begin(),
            self.history.now(),
            format!("{bucket}/{key}"),
        );
        let outcome = outcome_of(&session.attempt(request("DELETE", &path), &[]).await?);
        if outcome == Outcome::Acked {
            self.model.borrow_mut().cover(bucket, key, start);
        }
        trace::note(format_args!("delete {path}: {outcome:?}"));
        self.history.finish(
            begun,
            session.client,
            Action::Delete { key: path },
            outcome.clone(),
        );
        Ok(outcome)
    }

    async fn use_version(&self, session: Session) -> Result<()> {
        let count = self.model.borrow().versions.len();
        let index = self.dice().random_range(0..=count);
        let Some(version) = self.model.borrow().versions.get(index).cloned() else {
            return Ok(());
        };
        if let Lock::Until(end) = version.write.lock
            && self.chance(30)
        {
            return self.weaken_lock(session, &version, end).await;
        }
        match version.is_covered && self.chance(50) {
            true => self.delete_version(session, &version).await.map(drop),
            false => self.read_version(session, &version).await.map(drop),
        }
    }

    /// Nobody can shorten a compliance retention, or change its mode.
    async fn weaken_lock(
        &self,
        session: Session,
        version: &Version,
        end: SystemTime,
    ) -> Result<()> {
        let (mode, end) = self.pick(&[
            ("COMPLIANCE", end - MINUTE),
            ("GOVERNANCE", end),
            ("GOVERNANCE", end + MINUTE),
        ]);
        let Write {
            bucket, key, lock, ..
        } = &version.write;
        if lock.remaining() < HOUR {
            return Ok(());
        }
        let until = humantime::format_rfc3339_seconds(end);
        let put = request("PUT", format_args!("{bucket}/{key}"))
            .query("retention", "")
            .query("versionId", &version.id)
            .header("x-amz-bypass-governance-retention", true)
            .body(format!(
                "<Retention><Mode>{mode}</Mode>\
                 <RetainUntilDate>{until}</RetainUntilDate></Retention>"
            ));
        let refusals = ["AccessDenied", "NoSuchVersion", "NoSuchKey"];
        let attempt = session.attempt(put, &refusals).await?;
        ensure!(
            !attempt.is_ok_and(|response| response.status.is_success()),
            "the lock of {:?} was weakened to {mode} until {until}",
            version.register()
        );
        Ok(())
    }

    pub(super) async fn delete_version(
        &self,
        session: Session,
        version: &Version,
    ) -> Result<Outcome> {
        let (
            begun,
            key,
            Write {
                bucket,
                key: name,
                lock,
                ..
            },
        ) = (self.history.begin(), version.register(), &version.write);
        let delete =
            request("DELETE", format_args!("{bucket}/{name}")).query("versionId", &version.id);
        let expected: &[&str] = if *lock == Lock::None {
            &[]
        } else {
            &["AccessDenied"]
        };
        let attempt = session.attempt(delete, expected).await?;
        let is_locked = !lock.remaining().is_zero();
        let why = "locked".to_owned();
        let outcome = match attempt {
            Ok(response) if !response.status.is_success() => {
                trace::mark(Item::Locks);
                Outcome::Refused { why }
            }
            Ok(_) if is_locked => bail!("the locked version {key:?} was deleted"),
            Err(_) if is_locked => Outcome::Refused { why },
            attempt => outcome_of(&attempt),
        };
        trace::note(format_args!("delete {key}: {outcome:?}"));
        self.history.finish(
            begun,
            session.client,
            Action::Delete { key },
            outcome.clone(),
        );
        Ok(outcome)
    }

    pub(super) async fn read_version(
        &self,
        session: Session,
        version: &Version,
    ) -> Result<Outcome> {
        let get = request(
            "GET",
            format_args!("{}/{}", version.write.bucket, version.write.key),
        );
        self.read(
            session,
            get.query("versionId", &version.id),
            version.register(),
        )
        .await
    }

    async fn read_any(&self, session: Session) -> Result<()> {
        let keys: Vec<_> = self.model.borrow().keys.iter().cloned().collect();
        let Some((bucket, key)) = (!keys.is_empty()).then(|| self.pick(&keys)) else {
            return Ok(());
        };
        let path = format!("{bucket}/{key}");
        let mut get = request("GET", &path);
        if self.chance(25) {
            let first = self.dice().random_range(0..self.shortest(bucket, &key));
            let len = self.dice().random_range(1..100_000);
            let range = match self.pick(&[0, 1, 2]) {
                0 => format!("bytes=-{len}"),
                1 => format!("bytes={first}-"),
                _ => format!("bytes={first}-{}", first + len),
            };
            get = get.header("range", range);
        }
        self.read(session, get, path).await.map(drop)
    }

    /// The least length that a key has had, as far as is known now.
    fn shortest(&self, bucket: &str, key: &str) -> usize {
        let model = self.model.borrow();
        let writes = model.writes.values();
        let writes = writes.filter(|write| write.bucket == bucket && write.key == key);
        writes
            .map(|write| write.bytes.len())
            .min()
            .unwrap_or(0)
            .max(1)
    }

    /// Sends a GET for an object or a range of it, and records it as a read of `key`.
    pub(super) async fn read(
        &self,
        session: Session,
        get: Request,
        key: String,
    ) -> Result<Outcome> {
        let begun = self.history.begin();
        // After a recovery, a placeholder delete marker may have the id of a deleted version.
        let absent = ["NoSuchKey", "NoSuchVersion", "MethodNotAllowed"];
        let known = 2 + usize::from(session.gateway == Host::SECOND);
        let range = get.range();
        let sent = session.send(get).await;
        let received = match &sent {
            Ok(response) => Some(response),
            Err(Silence::Broken(_, part)) => part.as_deref(),
            Err(Silence::Unreachable) => None,
        };
        if let Some(response) = received {
            let model = self.model.borrow();
            let checked = ranges::check(&model, &key, range.as_deref(), response, sent.is_ok());
            let checked = checked.and_then(|()| self.check_attributes(response, session.gateway));
            checked.with_context(|| format!("a read of {key:?} with the range {range:?}"))?;
        }
        let attempt = match sent {
            Ok(response) if response.status == 416 => Err(Outcome::Refused {
                why: "the range is beyond the end".to_owned(),
            }),
            sent => Session::classify(sent, &absent[..known])?,
        };
        let value = match &attempt {
            Ok(response) if response.status == 200 => {
                let mut reading = Reading::default();
                reading.take(&response.body);
                Some(reading.value(response.header("etag")))
            }
            Ok(response) if response.status == 206 => {
                let model = self.model.borrow();
                let write = model.writes.get(response.header("etag"));
                write.map(|write| write.value.clone())
            }
            _ => None,
        };
        let outcome = outcome_of(&attempt);
        trace::note(format_args!(
            "get {key}: {outcome:?}, {:?}",
            value.as_ref().map(|it| &it.digest)
        ));
        self.history.finish(
            begun,
            session.client,
            Action::Get { key, value },
            outcome.clone(),
        );
        Ok(outcome)
    }

    /// Lists the current objects of a bucket, which fit on one page.
    pub(super) async fn list(&self, session: Session, bucket: &str) -> Result<Outcome> {
        let (begun, prefix) = (self.history.begin(), format!("{bucket}/"));
        let attempt = session
            .attempt(request("GET", bucket).query("list-type", "2"), &[])
            .await?;
        let xml = attempt.as_ref().map_or("", Response::text);
        let listed = entries(xml, "Contents", |xml| {
            format!("{prefix}{}", element(xml, "Key"))
        });
        let outcome = outcome_of(&attempt);
        self.history.finish(
            begun,
            session.client,
            Action::List { prefix, listed },
            outcome.clone(),
        );
        Ok(outcome)
    }
}
