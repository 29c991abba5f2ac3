use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use enfilade_gateway::access::AccessRecord;
use enfilade_meta::env::Env;
use enfilade_placement::EnclosureId;
use prometheus::Registry;
use serde_json::Value;
use tempfile::TempDir;

use super::AuditLog;
use super::file::RotatingFile;
use super::writer::Writer;
use crate::settings::audit::AuditSettings;

/// A log whose writer runs only when the test says so.
struct Fixture {
    writer: Writer,
    log: Arc<AuditLog>,
    path: PathBuf,
}

impl Fixture {
    fn open(path: &Path) -> anyhow::Result<Self> {
        let log = AuditLog::new(&Registry::new())?;
        Ok(Self {
            writer: Writer::open(&AuditSettings::new(path), Arc::clone(&log), Env::real())?,
            log,
            path: path.to_owned(),
        })
    }

    fn new() -> (Self, TempDir) {
        let folder = TempDir::new().unwrap();
        let fixture = Self::open(&folder.path().join("logs/audit.log")).unwrap();
        (fixture, folder)
    }

    fn request(&self, key: &str) {
        let mut record = AccessRecord::default();
        record.key = Some(key.to_owned());
        self.observe(record);
    }

    fn observe(&self, record: AccessRecord) {
        let audit = super::Audit::default();
        audit.set(Some(Arc::clone(&self.log)));
        audit.observer("gateway").observe(&Arc::new(record));
    }

    fn write(&mut self, key: &str) {
        self.request(key);
        self.writer.write_next();
    }

    /// The key of each request, and the count of each gap.
    fn summary(&self) -> Vec<String> {
        let summary = |line: &Value| match line["type"].as_str().unwrap() {
            "dropped" => format!("dropped {}", line["lines"]),
            _ => line["key"].as_str().unwrap().to_owned(),
        };
        lines(&self.path).iter().map(summary).collect()
    }
}

fn lines(path: &Path) -> Vec<Value> {
    let text = fs::read_to_string(path).unwrap();
    let parse = |line| serde_json::from_str(line).unwrap();
    text.lines().map(parse).collect()
}

#[test]
fn hostile_text_stays_in_one_printable_line() {
    let (mut fixture, _folder) = Fixture::new();
    let key = "a\n{\"type\":\"admin\"}\r\0\\\u{1b}[2J\u{7f}\u{85}\u{9b}\u{2028}\u{202e}";
    fixture.write(key);
    assert_eq!(fixture.summary(), [key]);
    let bytes = fs::read(&fixture.path).unwrap();
    assert!(bytes.trim_ascii_end().iter().all(u8::is_ascii_graphic));
    let mode = fs::metadata(&fixture.path).unwrap().permissions().mode();
    assert_eq!(mode & 0o137, 0);
}

#[test]
fn an_unverified_key_that_could_be_a_secret_is_abridged() {
    let (mut fixture, _folder) = Fixture::new();
    let (known, long) = ("K".repeat(24), "s".repeat(20));
    for key in [&known, &long, "password"] {
        let mut record = AccessRecord::default();
        (record.access_key, record.is_key_known) = (Some(key.to_owned()), key == known);
        fixture.observe(record);
    }
    fixture.writer.write_next();
    let lines = lines(&fixture.path);
    assert_eq!(lines[0]["claimed_key"], known);
    assert_eq!(lines[0].get("access_key"), None);
    assert_eq!(lines[1]["claimed_key"], "ssss...");
    assert_eq!(lines[2]["claimed_key"], "(unknown)");
}

#[test]
fn a_stalled_writer_drops_lines_and_reports_them() {
    let (mut fixture, _folder) = Fixture::new();
    let (key, sent) = ("k".repeat(1024), 8000);
    (0..sent).for_each(|_| fixture.request(&key));
    let dropped = fixture.log.metrics.dropped.get();
    assert!((1..sent).contains(&dropped), "{dropped}");
    while !fixture.writer.write_next() {}
    fixture.write("last");
    let mut summary = fixture.summary();
    assert_eq!(fixture.log.metrics.written.get(), sent - dropped + 1);
    assert_eq!(summary.len() as u64, sent - dropped + 2);
    summary.retain(|line| *line != key);
    assert_eq!(summary, [format!("dropped {dropped}"), "last".to_owned()]);
}

#[test]
fn lines_that_cannot_be_written_are_reported_when_writing_resumes() {
    let (mut fixture, folder) = Fixture::new();
    let logs = folder.path().join("logs");
    fs::remove_dir_all(&logs).unwrap();
    fixture.write("lost");
    fixture.write("lost");
    assert_eq!(fixture.log.metrics.dropped.get(), 2);
    fs::create_dir(&logs).unwrap();
    fixture.write("kept");
    assert_eq!(fixture.summary(), ["dropped 2", "kept"]);
    assert_eq!(fixture.log.metrics.written.get(), 1);
}

#[test]
fn a_file_that_is_moved_deleted_or_truncated_is_continued() {
    let (mut fixture, folder) = Fixture::new();
    let moved = folder.path().join("moved");
    fixture.write("first");
    fs::rename(&fixture.path, &moved).unwrap();
    fixture.write("after move");
    assert_eq!(fixture.summary(), ["after move"]);
    assert_eq!(lines(&moved).len(), 1);
    fs::remove_file(&fixture.path).unwrap();
    fixture.write("after delete");
    assert_eq!(fixture.summary(), ["after delete"]);
    fs::write(&fixture.path, "").unwrap();
    fixture.write("after truncation");
    assert_eq!(fixture.summary(), ["after truncation"]);
}

#[test]
fn a_torn_last_line_is_replaced_by_a_report() {
    let folder = TempDir::new().unwrap();
    let whole = "{\"time\":\"\",\"type\":\"s3\",\"key\":\"whole\"}\n";
    let long = format!("{whole}{{\"time\":\"{}", "x".repeat(9000));
    for (index, (content, expected)) in [
        (long.as_str(), &["whole", "dropped 1", "next"][..]),
        (whole, &["whole", "next"]),
        ("{\"ti", &["dropped 1", "next"]),
        ("\0\0\0\0\0\0\0\0\0\0\0\0", &["dropped 1", "next"]),
    ]
    .into_iter()
    .enumerate()
    {
        let path = folder.path().join(index.to_string());
        fs::write(&path, content).unwrap();
        let mut fixture = Fixture::open(&path).unwrap();
        fixture.write("next");
        assert_eq!(fixture.summary(), expected);
    }
}

#[test]
fn rotation_keeps_the_newest_whole_lines_in_a_bounded_number_of_files() {
    let folder = TempDir::new().unwrap();
    let path = folder.path().join("log");
    let read = |suffix: &str| fs::read_to_string(folder.path().join(format!("log{suffix}")));
    let all = || ["", ".1", ".2"].map(|suffix| read(suffix).unwrap());
    let mut file = RotatingFile::open(&path, 7, 3).unwrap();
    let mut append = |text: &str| file.append(&mut text.as_bytes()).unwrap();
    append("a1\na2\nb1\nb2\nc1\n");
    append("c2\nd1\n");
    assert_eq!(all(), ["d1\n", "c1\nc2\n", "b1\nb2\n"]);
    append("longer than a file\ne1\n");
    assert_eq!(all(), ["e1\n", "longer than a file\n", "d1\n"]);
    assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 3);
}

#[test]
fn an_unsuitable_path_is_refused_and_left_alone() {
    let (fixture, folder) = Fixture::new();
    let (other, link) = (folder.path().join("other"), folder.path().join("link"));
    fs::write(&other, "precious").unwrap();
    std::os::unix::fs::symlink(&other, &link).unwrap();
    for (path, cause) in [
        (fixture.path.as_path(), "another process writes this file"),
        (folder.path(), "name a regular file"),
        (&link, "name a regular file"),
        (&other, "is not an audit log"),
        (&other.join("below"), "cannot open the audit log"),
    ] {
        let error = format!("{:#}", Fixture::open(path).err().unwrap());
        assert!(error.contains(cause), "{error}");
        assert!(error.contains(path.to_str().unwrap()), "{error}");
    }
    assert_eq!(fs::read_to_string(&other).unwrap(), "precious");
}

#[test]
fn settings_are_validated_and_each_child_gets_its_own_file() {
    let parse = |text: &str| toml::from_str::<AuditSettings>(text).unwrap();
    let settings = parse("path = '/log/audit.log'\nfile_size = '1 MiB'\nfiles = 3");
    settings.check().unwrap();
    assert_eq!((settings.file_size(), settings.files()), (1 << 20, 3));
    let child = settings.for_child(EnclosureId::new(3));
    assert_eq!(child.path, Path::new("/log/audit-enclosure-3.log"));
    for (text, key) in [
        ("path = ''", "audit.path"),
        ("path = '/log/'", "audit.path"),
        ("path = 'a'\nfile_size = 100", "audit.file_size"),
        ("path = 'a'\nfiles = 1", "audit.files"),
    ] {
        let error = parse(text).check().unwrap_err().to_string();
        assert!(error.starts_with(key), "{error}");
    }
}
