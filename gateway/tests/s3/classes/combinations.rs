//! One property: whatever the compression, encryption, parts, copies, class and tier of a version,
//! it reads as a model predicts, and is stored as its class and the bucket's settings say.

use std::collections::BTreeSet;
use std::ops::Range;

use bytes::Bytes;
use enfilade_gateway::jobs::{JobSpec, JobState, MoveAction};
use enfilade_meta::api::MetadataClient;
use enfilade_meta::api::class::Compression;
use enfilade_meta::api::key::ObjectKey;
use enfilade_meta::api::record::ObjectRecord;
use enfilade_meta::testing::until;
use enfilade_placement::Stamp;
use enfilade_placement::seed::SplitMix64;
use md5::{Digest, Md5};

use super::fixture::{CLASS, class, kinds, lifecycle, transition};
use crate::encryption::fixture::{FRAME, Mode, PART, Upload, noise};
use crate::support::classes::kinds_of;
use crate::support::client::{Answer, Call, Payload, call};
use crate::tiering::fixture::{COLD, Fixture, Options};

const MODES: [Mode; 3] = [Mode::Plain, Mode::S3, Mode::Customer(b'k')];

const CLASSES: [&str; 4] = ["STANDARD", "FAST", "SLOW", "PACKED"];

/// A bucket's compression, and whether it applies to encrypted objects.
type Setting = (Option<Compression>, bool);

const SETTINGS: [Setting; 6] = [
    (None, false),
    (None, true),
    (Some(Compression::Off), true),
    (Some(Compression::Zstd), false),
    (Some(Compression::Zstd), true),
    (Some(Compression::Zstd), true),
];

/// A change to existing versions.
#[derive(Debug, Clone, Copy)]
enum Move {
    /// Gives the bucket another class, and re-encodes it.
    Convert,
    /// Moves the current versions by a lifecycle rule.
    Transition,
    Migrate(&'static str),
    Recall(&'static str),
}

/// The bytes of an object or a part.
#[derive(Clone)]
struct Data {
    bytes: Bytes,
    /// Whether all of them are compressible.
    is_text: bool,
}

/// The model of a version.
#[derive(Clone)]
struct Version {
    key: String,
    id: String,
    mode: Mode,
    data: Data,
    etag: String,
    class: &'static str,
    chosen: bool,
    migrated: bool,
    /// Whether it must or must not be compressed; `None` if that depends on a sample of its data.
    compressed: Option<bool>,
}

impl Version {
    fn reported_class(&self) -> &'static str {
        if self.migrated { "COLD" } else { self.class }
    }

    fn source(&self, call: Call) -> Call {
        let path = format!("/data/{}?versionId={}", self.key, self.id);
        self.mode.source(call, &path)
    }
}

/// A cluster, and the model of its bucket.
struct Case {
    fixture: Fixture,
    random: SplitMix64,
    /// In the order of their writes.
    versions: Vec<Version>,
    class: &'static str,
    setting: Setting,
    /// The combinations that were checked.
    seen: BTreeSet<String>,
}

impl Case {
    fn pick<T: Copy>(&mut self, items: &[T]) -> T {
        items[self.random.index(items.len())]
    }

    /// A length near the limits of inline data and frames, or between them.
    fn length(&mut self) -> usize {
        let limit = self.pick(&[1, 16 << 10, FRAME, 2 * FRAME, 4 * FRAME]);
        match self.random.index(3) {
            0 => self.random.index(2 * limit),
            _ => limit - 1 + self.random.index(3),
        }
    }

    fn data(&mut self, len: usize, is_text: bool) -> Data {
        let mut bytes = noise(len, self.random.bits());
        if is_text {
            // Runs of random letters, so that no two frames are alike.
            let runs = bytes.iter().flat_map(|byte| [b'a' + byte % 16; 16]);
            bytes = runs.take(len).collect();
        }
        Data { bytes, is_text }
    }

    fn any_data(&mut self, len_min: usize) -> Data {
        let (len, is_text) = (len_min + self.length(), self.pick(&[true, false]));
        self.data(len, is_text)
    }

    /// A range of `len` bytes that is not empty.
    fn range(&mut self, len: usize) -> Range<usize> {
        let start = self.random.index(len);
        start..len.min(start + 1 + self.length())
    }

    /// A version that is not empty. Half of the choices are migrated, if any version is.
    fn source(&mut self) -> Version {
        let migrated = self.pick(&[true, false]);
        let mut all: Vec<&Version> = self.versions.iter().collect();
        all.retain(|version| (1..PART).contains(&version.data.bytes.len()));
        if all.iter().any(|version| version.migrated == migrated) {
            all.retain(|version| version.migrated == migrated);
        }
        all[self.random.index(all.len())].clone()
    }

    /// One of a few keys, so that many versions become noncurrent.
    fn key(&mut self, except: Option<&Version>) -> String {
        loop {
            let key = format!("{}/{}", self.pick(&["a", "b"]), self.random.index(16));
            if except.is_none_or(|version| version.key != key) {
                return key;
            }
        }
    }

    /// Adds the version that a request with the header `requested` has written to the model.
    fn wrote(
        &mut self,
        key: String,
        mode: Mode,
        requested: &'static str,
        parts: &[Data],
        answer: &Answer,
    ) {
        let chosen = requested != "STANDARD";
        let name = if chosen { requested } else { self.class };
        let (compression, with_encryption) = self.setting;
        let compresses = compression.unwrap_or(class(name).compression) == Compression::Zstd
            && (mode == Mode::Plain || with_encryption);
        let must_shrink = |part: &Data| part.is_text && part.bytes.len() >= FRAME;
        let etag = answer.element("ETag");
        let etag = unquoted(etag.as_deref().unwrap_or(answer.header("etag")));
        if !matches!(mode, Mode::Customer(_)) {
            assert_eq!(etag, etag_of(parts, etag.contains('-')), "{key}");
        }
        let pieces: Vec<&[u8]> = parts.iter().map(|part| &part.bytes[..]).collect();
        self.versions.push(Version {
            key,
            id: answer.header("x-amz-version-id").to_owned(),
            mode,
            data: Data {
                bytes: pieces.concat().into(),
                is_text: parts.iter().all(|part| part.is_text),
            },
            etag,
            class: name,
            chosen,
            migrated: false,
            compressed: match compresses {
                true => parts.iter().any(must_shrink).then_some(true),
                false => Some(false),
            },
        });
    }

    async fn put(&mut self, mode: Mode, class: &'static str, data: Data) {
        let key = self.key(None);
        let put = call("PUT", &format!("/data/{key}")).header(CLASS, class);
        let put = put.payload(Payload::Unsigned).body(data.bytes.clone());
        let answer = mode.reported(self.fixture.client.send(mode.create(put)).await);
        self.wrote(key, mode, class, &[data], &answer);
    }

    async fn copy(&mut self, mode: Mode, class: &'static str) {
        let source = self.source();
        let key = self.key(Some(&source));
        let copy = source.source(call("PUT", &format!("/data/{key}")).header(CLASS, class));
        let answer = mode.reported(self.fixture.client.send(mode.create(copy)).await);
        self.wrote(key, mode, class, &[source.data], &answer);
    }

    /// Uploads `parts`, and then a range of another version if `copies` is set.
    async fn upload(
        &mut self,
        mode: Mode,
        class: &'static str,
        mut parts: Vec<Data>,
        copies: bool,
    ) {
        let key = self.key(None);
        let create = call("POST", &format!("/data/{key}")).header(CLASS, class);
        let mut upload = Upload::create(&self.fixture.client, mode, create).await;
        for (number, part) in (1..).zip(&parts) {
            upload
                .add(number, |call| call.body(part.bytes.clone()))
                .await;
        }
        if copies {
            let source = self.source();
            let range = self.range(source.data.bytes.len());
            let header = range_header(&range);
            let copy = |call| {
                source
                    .source(call)
                    .header("x-amz-copy-source-range", &header)
            };
            upload.add(9, copy).await;
            let bytes = source.data.bytes.slice(range);
            parts.push(Data {
                bytes,
                ..source.data
            });
        }
        let answer = upload.complete().await;
        self.wrote(key, mode, class, &parts, &answer);
    }

    /// Writes versions in every mode and by every kind of request.
    async fn write(&mut self, round: usize) {
        for (index, mode) in MODES.into_iter().enumerate() {
            let len = FRAME + self.length();
            let text = self.data(len, true);
            self.put(mode, CLASSES[(round + index) % 4], text).await;
            let (class, data) = (self.pick(&CLASSES), self.any_data(0));
            self.put(mode, class, data).await;
            let class = self.pick(&CLASSES);
            self.copy(mode, class).await;
            // One upload in each round has two parts, because all but the last must be large.
            let large = (index == round % 3).then(|| self.any_data(PART));
            let (mut parts, copies) = (Vec::from_iter(large), self.pick(&[true, false]));
            if !copies {
                parts.push(self.any_data(0));
            }
            let class = self.pick(&CLASSES);
            self.upload(mode, class, parts, copies).await;
        }
    }

    async fn apply(&mut self, change: Move) {
        match change {
            Move::Convert => self.convert().await,
            Move::Transition => self.transition().await,
            Move::Migrate(prefix) => self.tier(MoveAction::Migrate, prefix).await,
            Move::Recall(prefix) => self.tier(MoveAction::Recall, prefix).await,
        }
    }

    async fn convert(&mut self) {
        let others = Vec::from_iter(CLASSES.into_iter().filter(|name| *name != self.class));
        self.class = self.pick(&others);
        self.fixture.set_bucket_class(self.class).await;
        let spec = JobSpec::Reencode {
            bucket: self.fixture.bucket(),
            class: self.class.to_owned(),
            all: false,
        };
        self.run(spec).await;
        for version in self
            .versions
            .iter_mut()
            .filter(|it| !it.chosen && !it.migrated)
        {
            version.class = self.class;
        }
    }

    async fn transition(&mut self) {
        let (class, mut newer) = (self.pick(&CLASSES[1..]), BTreeSet::new());
        for version in self.versions.iter_mut().rev() {
            if newer.insert(version.key.clone()) && !version.migrated && version.class != class {
                (version.class, version.chosen) = (class, true);
            }
        }
        let (fixture, any_size) = (
            &self.fixture,
            "x-amz-transition-default-minimum-object-size",
        );
        let put = lifecycle(&transition(class)).header(any_size, "varies_by_storage_class");
        fixture.client.send(put).await.expect(200);
        fixture.cluster.run_jobs();
        let expected = self.listing(|version| version.reported_class().to_owned());
        let is_done = async || fixture.listed_classes().await == expected;
        until("the current versions are transitioned", is_done).await;
        let delete = call("DELETE", "/data").query("lifecycle", "");
        fixture.client.send(delete).await.expect(204);
    }

    async fn tier(&mut self, action: MoveAction, prefix: &'static str) {
        let options = Options {
            prefix,
            ..Options::default()
        };
        self.run(self.fixture.spec(action, COLD, options)).await;
        for version in self
            .versions
            .iter_mut()
            .filter(|it| it.key.starts_with(prefix))
        {
            version.migrated = action == MoveAction::Migrate;
            if !version.migrated && !version.chosen {
                version.class = self.class;
            }
        }
    }

    async fn run(&self, spec: JobSpec) {
        let job = self.fixture.cluster.job(spec).await;
        assert_eq!((job.state, job.failed), (JobState::Done, 0), "{job:#?}");
    }

    /// One field of all versions, in the order of a listing.
    fn listing(&self, field: impl Fn(&Version) -> String) -> Vec<String> {
        let mut versions: Vec<&Version> = self.versions.iter().rev().collect();
        versions.sort_by_key(|version| &version.key);
        versions.into_iter().map(field).collect()
    }

    async fn check(&mut self) {
        let list = call("GET", "/data").query("versions", "");
        let listed = self.fixture.client.send(list).await.expect(200);
        let etags = Vec::from_iter(listed.elements("ETag").iter().map(|etag| unquoted(etag)));
        assert_eq!(etags, self.listing(|it| it.etag.clone()));
        assert_eq!(
            listed.elements("VersionId"),
            self.listing(|it| it.id.clone())
        );
        let sizes = self.listing(|it| it.data.bytes.len().to_string());
        assert_eq!(listed.elements("Size"), sizes);
        let classes = self.listing(|it| it.reported_class().to_owned());
        assert_eq!(listed.elements("StorageClass"), classes);
        for version in self.versions.clone() {
            self.check_reads(&version).await;
            let at = ObjectKey::new(self.fixture.bucket(), version.key.as_str());
            let stamp: Stamp = version.id.parse().unwrap();
            let metadata = &self.fixture.cluster.metadata.inner;
            let found = metadata.object(&at, Some(stamp.into())).await;
            self.check_record(&version, &found.unwrap().unwrap().record);
        }
    }

    async fn check_reads(&mut self, version: &Version) {
        let (Version { key, id, mode, .. }, bytes) = (version, &version.data.bytes);
        let get = mode.access(call("GET", &format!("/data/{key}")).query("versionId", id));
        let whole = mode.reported(self.fixture.client.send(get.clone()).await);
        assert!(whole.body == bytes, "{key} {id}");
        assert_eq!(unquoted(whole.header("etag")), version.etag, "{key} {id}");
        assert_eq!(whole.header("x-amz-version-id"), id);
        let class = version.reported_class().trim_start_matches("STANDARD");
        assert_eq!(whole.header(CLASS), class, "{key} {id}");
        if bytes.is_empty() {
            return;
        }
        // The second range crosses the end of the first part, if there are two.
        let tail = bytes.len().min(PART) - 1..bytes.len();
        for range in [self.range(bytes.len()), tail] {
            let get = get.clone().header("range", &range_header(&range));
            let part = self.fixture.client.send(get).await.expect(206);
            assert!(part.body == bytes[range.clone()], "{key} {id} {range:?}");
        }
    }

    fn check_record(&mut self, version: &Version, record: &ObjectRecord) {
        let Version { key, id, mode, .. } = version;
        assert_eq!(record.is_local(), !version.migrated, "{key} {id}");
        let stored = kinds_of(record);
        if !stored.is_empty() || record.is_local() && record.stored_len() > FRAME as u64 {
            assert_eq!(stored, kinds(version.class), "{key} {id}");
            self.seen.insert(format!("stored in {}", version.class));
        }
        let is_compressed = record.extensions().compressed().is_some();
        assert_eq!(
            is_compressed,
            version.compressed.unwrap_or(is_compressed),
            "{key} {id}"
        );
        if version.compressed == Some(true) {
            assert!(
                record.stored_len() + FRAME as u64 / 4 < record.len,
                "{key} {id}"
            );
            self.seen.insert(format!("compressed with {mode:?}"));
        }
        if version.migrated {
            self.seen.insert(format!("migrated with {mode:?}"));
        }
    }
}

fn range_header(range: &Range<usize>) -> String {
    format!("bytes={}-{}", range.start, range.end - 1)
}

fn unquoted(etag: &str) -> String {
    etag.replace("&quot;", "").replace('"', "")
}

/// The ETag that S3 gives an object with these parts.
fn etag_of(parts: &[Data], is_multipart: bool) -> String {
    let digests = parts.iter().flat_map(|part| Md5::digest(&part.bytes));
    let digests: Vec<u8> = digests.collect();
    match is_multipart {
        true => format!("{}-{}", hex::encode(Md5::digest(digests)), parts.len()),
        false => hex::encode(digests),
    }
}

async fn run_case(seed: u64) {
    let mut case = Case {
        fixture: Fixture::with_classes().await,
        random: SplitMix64::new(seed),
        versions: Vec::new(),
        class: "STANDARD",
        setting: (None, false),
        seen: BTreeSet::new(),
    };
    case.fixture.keep_versions().await;
    let (mut settings, mut moves) = (
        SETTINGS,
        [
            Move::Convert,
            Move::Transition,
            Move::Migrate("a/"),
            Move::Recall("a/"),
            Move::Convert,
            Move::Migrate("b/"),
        ],
    );
    case.random.shuffle(&mut settings);
    case.random.shuffle(&mut moves);
    for (round, (setting, change)) in settings.into_iter().zip(moves).enumerate() {
        println!("seed {seed}, round {round}: {setting:?}, then {change:?}");
        case.setting = setting;
        let cluster = &case.fixture.cluster;
        cluster
            .set_storage("data", |it| {
                (it.compression, it.compress_encrypted) = setting
            })
            .await;
        case.write(round).await;
        case.apply(change).await;
        case.check().await;
    }
    for change in [Move::Migrate(""), Move::Recall("")] {
        println!("seed {seed}: {change:?}");
        case.apply(change).await;
        case.check().await;
    }
    let states =
        MODES.map(|mode| ["compressed", "migrated"].map(|it| format!("{it} with {mode:?}")));
    let classes = CLASSES.map(|class| format!("stored in {class}"));
    for combination in states.iter().flatten().chain(&classes[1..]) {
        assert!(case.seen.contains(combination), "nothing was {combination}");
    }
}

/// One case, or 20 with `ENFILADE_SOAK`, from the seed in `PROPTEST_RNG_SEED`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_combination_of_features_reads_as_it_was_written() {
    let seed = std::env::var("PROPTEST_RNG_SEED").map_or(0, |seed| seed.parse().unwrap());
    let cases = std::env::var_os("ENFILADE_SOAK").map_or(1, |_| 20);
    for seed in (seed..).take(cases) {
        run_case(seed).await;
    }
}
