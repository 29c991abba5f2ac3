//! The protocol, and the supervision of processes. The confinement needs the real executable, and
//! `tests/clients/test_sandbox.py` tests it.

use std::io::{Read as _, Seek as _, SeekFrom, Write as _};
use std::time::Duration;

use super::wire::Message;
use super::*;
use crate::parquet::tests::{numbers, request};

struct Offline;

#[async_trait]
impl Source for Offline {
    fn size(&self) -> u64 {
        1000
    }

    async fn read(&self, _: Range<u64>) -> Result<Bytes, SourceError> {
        Err(Box::new(std::fmt::Error))
    }
}

async fn shell(limits: Limits, script: &str) -> Result<Vec<u8>, Failure> {
    let program = External {
        command: ["sh", "-c", script].map(str::to_owned).into(),
        types: Vec::new(),
        network: false,
    };
    let input = File::open("/dev/null").unwrap();
    let sandbox = Sandbox::in_process(limits);
    let result = sandbox.run_program(&program, input, 0).await;
    // The slot returns only when the child has been reaped.
    drop(sandbox.slot().await.unwrap());
    result
}

#[tokio::test]
async fn a_failed_read_is_transient_and_keeps_its_error() {
    let sandbox = Sandbox::in_process(Limits::extraction());
    let found = &mut Extracted::default();
    let failure = sandbox.extract(&Offline, found).await.unwrap_err();
    assert!(failure.is_transient());
    assert!(matches!(failure, Failure::Read(error) if error.is::<std::fmt::Error>()));
}

#[tokio::test]
async fn reading_beyond_the_limit_is_a_fault() {
    let sandbox = Sandbox::in_process(Limits {
        read: 100,
        ..Limits::extraction()
    });
    let found = &mut Extracted::default();
    let failure = sandbox.extract(&numbers(1, 100), found).await.unwrap_err();
    assert!(matches!(failure, Failure::Fault(_)), "{failure:?}");
}

#[tokio::test]
async fn a_dropped_scan_frees_its_slot() {
    let sandbox = Sandbox::in_process(Limits::extraction());
    let source = Arc::new(numbers(1, 100));
    let start = || sandbox.select(request("SELECT * FROM S3Object"), None, source.clone());
    let first = start().await.unwrap();
    assert_eq!(sandbox.slots.available_permits(), 0);
    drop(first);
    assert!(start().await.unwrap().next().await.unwrap().is_some());
}

#[tokio::test]
async fn a_message_that_breaks_the_protocol_is_a_fault() {
    let read = |offset, len| wire::frame(&Message::Read { offset, len }).unwrap();
    let output = Message::Output {
        len: usize::MAX,
        processed: 0,
    };
    let frames = [
        read(999, 2),
        read(u64::MAX, 1),
        read(0, 0),
        wire::frame(&output).unwrap(),
        vec![0xff; 4],
        vec![1, 0, 0, 0, 99],
    ];
    for frame in frames {
        let (ours, mut theirs) = UnixStream::pair().unwrap();
        let greeting = wire::frame(&Message::Ready).unwrap();
        theirs.write_all(&[greeting, frame].concat()).unwrap();
        let allowance = Limits::extraction().allowance(0);
        let session = Session::open(ours, None, allowance, 1000, Work::Extract).await;
        let step = session.unwrap().step(&Offline).await;
        assert!(matches!(step, Err(Failure::Fault(_))));
    }
}

#[tokio::test]
async fn an_exit_is_blamed_on_the_file_or_on_the_machine() {
    let limits = Limits::extraction();
    assert_eq!(shell(limits, "echo fine").await.unwrap(), b"fine\n");
    for (script, transient, text) in [
        ("printf 'bad\\033atom' >&2; exit 1", false, "1: bad atom"),
        ("ulimit -c 0; kill -SEGV $$", false, "crashed"),
        ("ulimit -c 0; kill -XCPU $$", false, "CPU time"),
        ("yes", false, "more than 1 MiB"),
        ("kill -KILL $$", true, "signal 9"),
        ("exec /nonexistent/program", true, "did not start"),
    ] {
        let failure = shell(limits, script).await.unwrap_err();
        assert_eq!(failure.is_transient(), transient, "{script}: {failure}");
        assert!(failure.to_string().contains(text), "{script}: {failure}");
    }
}

#[tokio::test]
async fn a_kill_at_the_hard_cpu_limit_is_a_fault() {
    let limits = Limits {
        cpu: Duration::from_millis(200),
        ..Limits::extraction()
    };
    let mut command = std::process::Command::new("sh");
    command.args(["-c", "trap '' XCPU; ulimit -t 1; while :; do :; done"]);
    let slot = Sandbox::new(limits).slot().await.unwrap();
    let mut process = Process::start(command, slot).await.unwrap();
    let failure = process.exit().await.unwrap().failure(&limits.allowance(0));
    assert!(!failure.is_transient(), "{failure}");
    assert!(failure.to_string().contains("CPU time"), "{failure}");
}

#[tokio::test]
async fn an_overdue_program_is_killed_with_its_children() {
    let limits = Limits {
        cpu: Duration::from_millis(10),
        ..Limits::extraction()
    };
    // The background job holds standard error open, and with it the slot.
    let failure = shell(limits, "sleep 1000 & wait").await.unwrap_err();
    assert!(failure.to_string().contains("took more than"), "{failure}");
}

#[tokio::test]
async fn a_parser_that_gets_no_cpu_time_does_not_blame_the_file() {
    let sandbox = Sandbox::in_process(Limits::extraction());
    let (ours, mut theirs) = UnixStream::pair().unwrap();
    let mut command = std::process::Command::new("sleep");
    command.arg("1000");
    let process = Process::start(command, sandbox.slot().await.unwrap()).await;
    let ready = wire::frame(&Message::Ready).unwrap();
    theirs.write_all(&ready).unwrap();
    let allowance = sandbox.limits.allowance(0);
    let session = Session::open(ours, process.ok(), allowance, 0, Work::Extract);
    let mut session = session.await.unwrap();
    tokio::time::pause();
    let failure = session.step(&Offline).await.err().unwrap();
    assert!(failure.is_transient(), "{failure}");
    assert!(failure.to_string().contains("took more than"), "{failure}");
}

#[test]
fn a_range_file_reads_like_a_cursor() {
    let bytes: Vec<u8> = (0..1_500_000u32).map(|n| (n % 251) as u8).collect();
    let mut file = RangeFile::from_bytes(bytes.clone());
    let mut cursor = std::io::Cursor::new(bytes);
    let jumps = (0..60).map(|n| SeekFrom::Start(n * 370_001 % 1_600_000));
    for to in jumps.chain([SeekFrom::End(-5), SeekFrom::Current(-70_000)]) {
        assert_eq!(file.seek(to).unwrap(), cursor.seek(to).unwrap());
        let (mut got, mut expected) = (Vec::new(), Vec::new());
        (&mut file).take(70_000).read_to_end(&mut got).unwrap();
        let mut part = std::io::Read::take(&mut cursor, 70_000);
        part.read_to_end(&mut expected).unwrap();
        assert_eq!(got, expected);
    }
    assert!(file.seek(SeekFrom::End(-1_500_001)).is_err());
}
