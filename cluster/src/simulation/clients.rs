//! Clients that write, delete, read and list a few keys at random, and note what they are told.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use enfilade_meta::api::command::{
    Conditions, ETags, KeyOp, KeyReply, NewObject, Outcome, Refusal, WriteRequest,
};
use enfilade_meta::api::error::MetadataError;
use enfilade_meta::api::key::ObjectKey;
use enfilade_meta::api::query::{ListEntry, ListQuery};
use enfilade_meta::api::record::{Attributes, Blob, Place};
use enfilade_meta::api::{MetadataClient, Result};
use enfilade_meta::client::{ClientSettings, Remote, remote};
use enfilade_meta::wire::Peers;
use enfilade_placement::{BlobId, BucketId, RequestId};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::history::{Ask, History, Told, Value};
use super::network::dial;
use super::process::{addresses, env, identity};
use super::trace::Trace;

/// The keys. Partitions are split between them.
pub(super) const KEYS: [&str; 5] = ["b", "g", "l", "q", "v"];

/// The longest that a client thinks before its next request.
const THINK_MAX: Duration = Duration::from_millis(500);

/// A client of the first so many processes.
pub(super) fn remote(processes: u32, seed: u64) -> Remote {
    let peers = Peers::new(identity(), addresses(processes), dial());
    let settings = ClientSettings {
        total: Duration::from_secs(6),
        attempt: Duration::from_secs(1),
        ..ClientSettings::default()
    };
    remote::client(peers, env(seed), settings)
}

/// One client.
pub(super) struct Client {
    number: u32,
    remote: Remote,
    bucket: BucketId,
    history: Rc<RefCell<History>>,
    trace: Trace,
    dice: StdRng,
    /// What it saw last of each key.
    seen: [Value; KEYS.len()],
    /// Requests that were answered, with their answers.
    answered: Vec<(WriteRequest, Outcome)>,
}

impl Client {
    pub(super) fn new(
        number: u32,
        remote: Remote,
        bucket: BucketId,
        history: Rc<RefCell<History>>,
        trace: Trace,
        seed: u64,
    ) -> Self {
        Self {
            number,
            remote,
            bucket,
            history,
            trace,
            dice: StdRng::seed_from_u64(seed),
            seen: [0; KEYS.len()],
            answered: Vec::new(),
        }
    }

    /// Sends requests, one after the other, until a time has passed.
    pub(super) async fn work(mut self, time: Duration) {
        let end = tokio::time::Instant::now() + time;
        while tokio::time::Instant::now() < end {
            let think = self.dice.random_range(Duration::ZERO..THINK_MAX);
            tokio::time::sleep(think).await;
            if self.dice.random_ratio(1, 15) {
                self.repeat().await;
            }
            if self.dice.random_ratio(1, 15) {
                self.list().await;
            }
            let key = self.dice.random_range(0..KEYS.len());
            // The number of a request makes a value that no other writes.
            let value = self.history.borrow().requests.len() as Value + 1;
            let ask = match self.dice.random_range(0..100) {
                0..35 => Ask::Put(value),
                35..45 => Ask::Create(value),
                45..55 => Ask::Swap(self.seen[key], value),
                55..65 => Ask::Delete,
                _ => Ask::Get,
            };
            self.act(key, ask).await;
        }
    }

    /// Sends one request; whether it was answered.
    pub(super) async fn act(&mut self, key: usize, ask: Ask) -> bool {
        let number = self.history.borrow_mut().begin(self.number, key, ask);
        self.trace
            .note(|| format!("client {} key {key} {ask:?}", self.number));
        let told = match ask {
            Ask::Get => self.get(key).await,
            ask => self.write(key, ask).await,
        };
        self.trace
            .note(|| format!("client {} key {key} {ask:?} -> {told:?}", self.number));
        let mut history = self.history.borrow_mut();
        match told {
            Some(Told::Nothing) => {}
            Some(told) => history.end(number, told),
            None => history.void(number),
        }
        match (ask, told) {
            (_, Some(Told::Read(Some(value)))) => self.seen[key] = value,
            (Ask::Put(value) | Ask::Create(value) | Ask::Swap(_, value), Some(Told::Written)) => {
                self.seen[key] = value;
            }
            _ => {}
        }
        !matches!(told, None | Some(Told::Nothing))
    }

    /// Lists the bucket, which counts as one read of each key.
    async fn list(&self) {
        let begin = |key| self.history.borrow_mut().begin(self.number, key, Ask::Get);
        let reads: Vec<usize> = (0..KEYS.len()).map(begin).collect();
        let query = ListQuery {
            limit: 100,
            ..ListQuery::default()
        };
        let page = match self.remote.list(self.bucket, query).await {
            Ok(page) => page,
            Err(MetadataError::Unavailable(_)) => return,
            Err(error) => panic!("a listing came to {error}"),
        };
        assert_eq!(page.next, None, "one page holds all");
        let value = |key: &str| {
            page.entries.iter().find_map(|entry| match entry {
                ListEntry::Object(object) if object.key == key => {
                    object.etag.strip_prefix("etag-")?.parse().ok()
                }
                _ => None,
            })
        };
        let values = KEYS.map(value);
        self.trace
            .note(|| format!("client {} lists {values:?}", self.number));
        for (number, value) in reads.into_iter().zip(values) {
            self.history.borrow_mut().end(number, Told::Read(value));
        }
    }

    async fn get(&self, key: usize) -> Option<Told> {
        let at = ObjectKey::new(self.bucket, KEYS[key]);
        match self.remote.object(&at, None).await {
            Ok(found) => {
                let value = |bytes: Bytes| {
                    let text = std::str::from_utf8(&bytes).expect("values are text");
                    text.parse().expect("values are numbers")
                };
                Some(Told::Read(found.map(|found| value(found.inline))))
            }
            Err(MetadataError::Unavailable(_)) => None,
            Err(error) => panic!("a read came to {error}"),
        }
    }

    async fn write(&mut self, key: usize, ask: Ask) -> Option<Told> {
        let request = WriteRequest {
            request: RequestId::new(self.dice.random()),
            bucket: self.bucket,
            revision: 1,
            key: KEYS[key].to_owned(),
            op: operation(ask),
        };
        let answer = self.remote.write(request.clone()).await;
        if let Ok(outcome) = &answer {
            self.answered.push((request, outcome.clone()));
        }
        told(&answer)
    }

    /// Sends an earlier request again. The answer is the first one, and nothing changes, whatever
    /// was written meanwhile and wherever the key is by now (PROTOCOLS 2).
    async fn repeat(&mut self) {
        if self.answered.is_empty() {
            return;
        }
        let one = self.dice.random_range(0..self.answered.len());
        let (request, outcome) = self.answered[one].clone();
        self.trace
            .note(|| format!("client {} repeats {:?}", self.number, request.request));
        match self.remote.write(request.clone()).await {
            Ok(again) => assert_eq!(
                again, outcome,
                "{request:?} was answered differently before"
            ),
            Err(MetadataError::Unavailable(_) | MetadataError::UnknownOutcome(_)) => {}
            Err(error) => panic!("a repeat came to {error}"),
        }
    }
}

/// What an answer tells; none: that the request was not acted on, and will not be.
fn told(answer: &Result<Outcome>) -> Option<Told> {
    match answer {
        Ok(Ok(KeyReply::Put { .. })) => Some(Told::Written),
        Ok(Ok(KeyReply::Deleted { existed, .. })) => Some(Told::Deleted(*existed)),
        Ok(Err(Refusal::PreconditionFailed)) => Some(Told::Refused),
        Ok(Err(Refusal::NoSuchKey)) => Some(Told::NoSuchKey),
        Err(MetadataError::Unavailable(_)) => None,
        Err(MetadataError::UnknownOutcome(_)) => Some(Told::Nothing),
        other => panic!("a write came to {other:?}"),
    }
}

fn operation(ask: Ask) -> KeyOp {
    let etag = |value: Value| format!("etag-{value}");
    let (value, conditions) = match ask {
        Ask::Put(value) => (value, Conditions::default()),
        Ask::Create(value) => {
            let if_none_match = Some(ETags::Any);
            let conditions = Conditions {
                if_none_match,
                ..Conditions::default()
            };
            (value, conditions)
        }
        Ask::Swap(before, value) => {
            let if_match = Some(ETags::These(vec![etag(before)]));
            let conditions = Conditions {
                if_match,
                ..Conditions::default()
            };
            (value, conditions)
        }
        Ask::Delete | Ask::Get => {
            return KeyOp::Delete {
                version: None,
                conditions: Conditions::default(),
                modified_ms: 1,
            };
        }
    };
    let inline = Bytes::from(value.to_string());
    let blob = Blob {
        id: BlobId::new(u128::from(value)),
        len: inline.len() as u64,
        crc64: 0,
        place: Place::Inline,
    };
    let object = NewObject {
        etag: etag(value),
        modified_ms: 1,
        attributes: Attributes::default(),
        checksum: None,
        blob,
        inline,
    };
    KeyOp::Put { object, conditions }
}
