//! A versioned bucket in memory, with the volume's part of the admin API.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use anyhow::Result;
use bytes::Bytes;
use enfilade_remote::RemoteError;
use enfilade_remote::s3::{Cursor, Entry, Page};
use http::HeaderMap;
use serde_json::{Value, json};

use super::world::{Fault, Step, World};
use crate::clock::Clock as _;
use crate::cluster::bucket::{Bucket, Reply};
use crate::cluster::{header, headers};
use crate::mark::Object;
use crate::sites::{ORIGINAL, REPLICA};

/// Small, so that a key's versions span pages.
const PAGE: usize = 7;

pub(crate) struct Version {
    pub(crate) number: u64,
    /// `None` for a delete marker.
    pub(crate) body: Option<Bytes>,
    pub(crate) headers: HeaderMap,
    modified_ms: u64,
    /// When a check last found a file with its content.
    pub(crate) named_ms: Option<u64>,
}

#[derive(Default)]
pub(crate) struct Objects {
    site: &'static str,
    /// Each key's versions, from the newest.
    pub(crate) keys: BTreeMap<String, Vec<Version>>,
    pub(crate) uploads: BTreeMap<String, (HeaderMap, BTreeMap<u32, Bytes>)>,
    last_number: u64,
    /// The keys that others have written, by the number of the version.
    changes: BTreeMap<u64, String>,
    /// The same for a follower, which hears of the writer too.
    all_changes: BTreeMap<u64, String>,
    last_change: u64,
    backup_ms: u64,
    pub(crate) epoch: u32,
    /// If set, the error of each write of a file.
    pub(crate) refusal: Option<RemoteError>,
}

impl Version {
    fn origin(&self) -> Option<&str> {
        header(&self.headers, REPLICA).or(header(&self.headers, ORIGINAL))
    }

    fn written(&self) -> Option<u64> {
        self.origin()?.rsplit('/').next()?.parse().ok()
    }

    fn etag(&self) -> String {
        header(&self.headers, "etag").unwrap().replace('"', "")
    }
}

impl Objects {
    pub(crate) fn at(site: &'static str) -> Self {
        Self {
            site,
            ..Self::default()
        }
    }

    /// Gives a key the versions that it has at another site, and perhaps its deletes.
    pub(crate) fn replicate(&mut self, (key, from): (&str, &Self), deletes: bool, now_ms: u64) {
        let theirs = from.keys.get(key).map_or(&[][..], |it| it);
        let has = |all: &[Version], one: &Version| all.iter().any(|it| it.origin() == one.origin());
        let own = self.keys.entry(key.to_owned()).or_default();
        own.retain(|it| !deletes || has(theirs, it) || !it.headers.contains_key(REPLICA));
        for version in theirs.iter().rev() {
            if has(&self.keys[key], version) || version.body.is_none() && !deletes {
                continue;
            }
            // The later write stays current.
            if self.keys[key]
                .first()
                .is_some_and(|it| it.written() > version.written())
            {
                continue;
            }
            let mut fields = version.headers.clone();
            fields.remove("x-amz-version-id");
            fields.remove(ORIGINAL);
            fields.insert(REPLICA, version.origin().unwrap().parse().unwrap());
            // That of a large object changes.
            if version.number.is_multiple_of(2) {
                fields.remove("etag");
            }
            self.add(key, (&fields, version.body.clone()), now_ms);
        }
        self.note(key);
    }

    fn note(&mut self, key: &str) {
        self.last_change += 1;
        self.all_changes.insert(self.last_change, key.to_owned());
    }

    pub(crate) fn find(&mut self, key: &str, version: Option<&str>) -> Option<&mut Version> {
        let is_it = |it: &&mut Version| version.is_none_or(|id| id == it.number.to_string());
        self.keys.get_mut(key)?.iter_mut().find(is_it)
    }

    pub(crate) fn body(&mut self, object: &Object) -> Option<Bytes> {
        self.find(&object.key, Some(&object.version))?.body.clone()
    }

    pub(crate) fn is_backed_up(&mut self, object: &Object) -> bool {
        let backup_ms = self.backup_ms;
        let found = self.find(&object.key, Some(&object.version));
        found.is_some_and(|version| version.modified_ms <= backup_ms)
    }

    fn add(
        &mut self,
        key: &str,
        (fields, body): (&HeaderMap, Option<Bytes>),
        now_ms: u64,
    ) -> HeaderMap {
        self.last_number += 1;
        let number = self.last_number;
        let len = body.as_ref().map_or(0, Bytes::len);
        let own = [
            ("x-amz-version-id", number.to_string()),
            ("etag", format!("\"{}{number}\"", self.site)),
            (ORIGINAL, format!("{}/{number}/{now_ms}", self.site)),
            ("content-length", len.to_string()),
        ];
        let mut headers = headers(own).unwrap();
        headers.extend(fields.clone());
        self.note(key);
        let version = Version {
            number,
            body,
            headers: headers.clone(),
            modified_ms: now_ms,
            named_ms: None,
        };
        self.keys
            .entry(key.to_owned())
            .or_default()
            .insert(0, version);
        headers
    }

    /// A write of another client.
    pub(crate) fn ingest(&mut self, key: &str, body: Bytes, now_ms: u64) {
        self.add(key, (&HeaderMap::new(), Some(body)), now_ms);
        self.changes.insert(self.last_number, key.to_owned());
    }

    fn entries(&self, prefix: &str) -> impl Iterator<Item = Entry> {
        let keys = self.keys.iter().filter(move |it| it.0.starts_with(prefix));
        keys.flat_map(|(key, versions)| {
            versions.iter().enumerate().map(|(index, it)| Entry {
                key: key.clone(),
                version: Some(it.number.to_string()),
                latest: index == 0,
                marker: it.body.is_none(),
                len: it.body.as_ref().map_or(0, Bytes::len) as u64,
                etag: it.etag(),
                modified_ms: it.modified_ms / 1000 * 1000,
                class: String::new(),
            })
        })
    }
}

/// The user of a bucket.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    /// The server of this epoch.
    Writer(u32),
    Follower,
    RemoteFollower,
}

pub(crate) struct MemoryBucket(pub(crate) Arc<World>, pub(crate) Role);

fn missing() -> RemoteError {
    RemoteError::NotFound("it does not exist".to_owned())
}

impl MemoryBucket {
    fn request<T>(&self, work: impl FnOnce(&mut Objects, u64) -> Reply<T>) -> Reply<T> {
        let world = &self.0;
        let lost = RemoteError::Unavailable("no response".to_owned());
        let fault = world.step(Step::Request);
        let mut objects = match self.1 {
            Role::RemoteFollower => world.elsewhere.lock(),
            _ => world.objects.lock(),
        };
        let is_fenced = matches!(self.1, Role::Writer(epoch) if objects.epoch > epoch);
        match fault {
            _ if is_fenced => Err(RemoteError::Denied("no such key".to_owned())),
            None => work(&mut objects, world.now_ms()),
            Some(Fault::LostResponse) => work(&mut objects, world.now_ms()).and(Err(lost)),
            Some(_) => Err(lost),
        }
    }
}

impl Bucket for MemoryBucket {
    fn workers(&self) -> usize {
        1
    }

    fn outage(&self) -> Option<String> {
        None
    }

    fn probe(&self) -> Reply<()> {
        self.request(|_, _| Ok(()))
    }

    fn head(&self, key: &str, version: Option<&str>) -> Reply<HeaderMap> {
        self.request(|objects, _| {
            let found = objects.find(key, version).filter(|it| it.body.is_some());
            Ok(found.ok_or_else(missing)?.headers.clone())
        })
    }

    fn get(
        &self,
        object: &Object,
        range: Range<u64>,
        take: &mut dyn FnMut(Bytes) -> Result<()>,
    ) -> Result<()> {
        let start = range.start as usize;
        let end = range.end as usize;
        for start in (start..end).step_by(16_000) {
            let body = self.request(|objects, _| objects.body(object).ok_or_else(missing))?;
            take(body.slice(start..end.min(start + 16_000)))?;
        }
        Ok(())
    }

    fn list(&self, prefix: &str, after: Option<&Cursor>) -> Reply<Page> {
        let order = |key: &String, version: &Option<String>| {
            let number = version.as_ref().map(|it| it.parse::<u64>().unwrap());
            (key.clone(), std::cmp::Reverse(number))
        };
        self.request(|objects, _| {
            let after = after.map(|cursor| match cursor {
                Cursor::Key(key) => order(key, &None),
                Cursor::Markers { key, version } => order(key, version),
            });
            let rest = objects.entries(prefix);
            let rest = rest.filter(|it| Some(order(&it.key, &it.version)) > after);
            let entries = Vec::from_iter(rest.take(PAGE));
            let next = entries.get(PAGE - 1).cloned();
            let next = next.map(|Entry { key, version, .. }| Cursor::Markers { key, version });
            Ok(Page { entries, next })
        })
    }

    fn delete(&self, key: &str, version: Option<&str>, conditions: &HeaderMap) -> Reply<()> {
        self.request(|objects, now_ms| {
            let Some(found) = objects.find(key, version) else {
                return Ok(());
            };
            let number = found.number;
            let kept_ms = super::KEEP.as_millis() as u64;
            if version.is_some() {
                if found.named_ms.is_some_and(|ms| now_ms < ms + kept_ms) {
                    (self.0.violations.lock()).push(format!("{key} has expired early"));
                }
                (objects.keys.entry(key.to_owned()))
                    .and_modify(|it| it.retain(|it| it.number != number));
            } else if header(conditions, "if-match") == header(&found.headers, "etag") {
                objects.add(key, (&HeaderMap::new(), None), now_ms);
            } else {
                return Err(RemoteError::Changed("another ETag".to_owned()));
            }
            Ok(())
        })
    }

    fn put(&self, key: &str, headers: &HeaderMap, body: &Bytes) -> Reply<HeaderMap> {
        self.request(|objects, now_ms| match &objects.refusal {
            Some(error) if !key.starts_with(".enfilade/") => Err(error.clone()),
            _ => Ok(objects.add(key, (headers, Some(body.clone())), now_ms)),
        })
    }

    fn create_upload(&self, _: &str, headers: &HeaderMap) -> Reply<String> {
        self.request(|objects, now_ms| {
            (objects.uploads).insert(now_ms.to_string(), (headers.clone(), BTreeMap::new()));
            Ok(now_ms.to_string())
        })
    }

    fn put_part(&self, _: &str, upload: &str, number: u32, body: &Bytes) -> Reply<HeaderMap> {
        self.request(|objects, _| {
            let (_, parts) = objects.uploads.get_mut(upload).ok_or_else(missing)?;
            parts.insert(number, body.clone());
            Ok(headers([("etag", number.to_string())]).unwrap())
        })
    }

    fn complete_upload(
        &self,
        key: &str,
        upload: &str,
        etags: &[String],
    ) -> Reply<(HeaderMap, String)> {
        self.request(|objects, now_ms| {
            let (fields, parts) = objects.uploads.remove(upload).ok_or_else(missing)?;
            let parts = Vec::from_iter(etags.iter().map(|it| &parts[&it.parse().unwrap()][..]));
            let response = objects.add(key, (&fields, Some(parts.concat().into())), now_ms);
            Ok((response, objects.keys[key][0].etag()))
        })
    }

    fn abort_upload(&self, _: &str, upload: &str) -> Reply<()> {
        self.request(|objects, _| {
            objects.uploads.remove(upload);
            Ok(())
        })
    }

    fn post(&self, path: &str, body: &Value) -> Result<Value> {
        let response = self.request(|objects, now_ms| {
            if path.ends_with("/backup") {
                let response = json!({"age_ms": now_ms - objects.backup_ms, "agreed_ms": now_ms});
                if body["max_age_ms"].is_u64() {
                    objects.backup_ms = now_ms;
                }
                return Ok(response);
            }
            let changes = match self.1 {
                Role::Writer(_) => &mut objects.changes,
                _ => &mut objects.all_changes,
            };
            let done = &body["acknowledge"][0]["sequence"];
            changes.retain(|number, _| Some(*number) > done.as_u64());
            let last = changes.keys().last();
            let positions = Vec::from_iter(last.map(|it| json!({"sequence": it, "dropped": 0})));
            let keys = Vec::from_iter(changes.values());
            Ok(json!({"incarnation": 1, "keys": keys, "positions": positions}))
        });
        response.map_err(|error| anyhow::anyhow!("{error}"))
    }

    fn epoch(&self) -> Result<Option<u32>> {
        Ok(Some(self.0.objects.lock().epoch))
    }
}
