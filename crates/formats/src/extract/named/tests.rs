//! Named extractors, played by shell scripts.

use bytes::Bytes;

use super::*;
use crate::FieldValue;

/// Responds with its process id and the object, after it has run the object as a command.
const SERVER: &str = r#"
echo ready
while read -r head; do
  id=${head#*\"id\":}; id=${id%%[,\}]*}
  size=${head#*\"size\":}; size=${size%%[,\}]*}
  object=$(head -c "$size")
  eval "$object"
  echo "{\"id\": $id, \"pid\": $$, \"size\": ${#object}}"
done"#;

fn runner(script: &str, change: impl FnOnce(&mut Program)) -> ProgramRunner {
    let command = ["sh", "-c", script].map(str::to_owned).to_vec();
    let types = Vec::new();
    let mut program = Program::new(
        "x".to_owned(),
        External {
            command,
            types,
            network: false,
        },
    );
    change(&mut program);
    ProgramRunner::new(&Sandbox::in_process(Limits::extraction()), program)
}

fn resident(script: &str) -> ProgramRunner {
    runner(script, |program| {
        (program.whole_up_to, program.stay_alive) = (Some(1 << 20), true);
        program.cpu = Duration::from_secs(1);
    })
}

async fn describe(runner: &ProgramRunner, object: impl Into<Bytes>) -> Result<Extracted, Failure> {
    let mut found = Extracted::default();
    let described = runner.describe(&object.into(), &mut found).await;
    described.map(|()| found)
}

async fn pid(runner: &ProgramRunner, object: &'static str) -> FieldValue {
    let found = describe(runner, object).await.unwrap();
    let size = FieldValue::Integer(object.len() as i64);
    assert_eq!(
        found.fields.get("external.x.size"),
        Some(&size),
        "{found:?}"
    );
    assert_eq!(found.fields.len(), 2, "{found:?}");
    found.fields["external.x.pid"].clone()
}

#[tokio::test]
async fn a_program_gets_the_ends_of_an_object_or_all_of_it() {
    const SIZE: u64 = 2 * END_BYTES + 5;
    let count = r#"echo "{\"bytes\": $(tr -d '\000' | wc -c)}""#;
    for (whole_up_to, expected) in [
        (None, Some(SIZE - 5)),
        (Some(SIZE), Some(SIZE)),
        (Some(SIZE - 1), None),
    ] {
        let runner = runner(count, |program| program.whole_up_to = whole_up_to);
        let found = describe(&runner, vec![1; SIZE as usize]).await.unwrap();
        let expected = expected.map(|bytes| FieldValue::Integer(bytes as i64));
        assert_eq!(found.fields.get("external.x.bytes"), expected.as_ref());
        assert_eq!(found.text("external.x.error").is_some(), expected.is_none());
    }
}

#[tokio::test]
async fn a_resident_program_is_replaced_after_any_failure() {
    let runner = resident(SERVER);
    let mut last = pid(&runner, "true").await;
    assert_eq!(pid(&runner, ": other").await, last);
    for (object, cause) in [
        ("echo broken >&2; exit 3", "status 3: broken"),
        ("ulimit -c 0; kill -SEGV $$", "crashed"),
        ("echo noise", "invalid message"),
        ("id=0", "`id`"),
        ("head -c 2000000 /dev/zero", "more than 1 MiB"),
        ("while :; do :; done", "1 s"),
    ] {
        let found = describe(&runner, object).await.unwrap();
        let error = found.text("external.x.error").unwrap_or_default();
        assert!(error.contains(cause), "{object}: {found:?}");
        let next = pid(&runner, "true").await;
        assert_ne!(std::mem::replace(&mut last, next.clone()), next, "{object}");
    }
}

#[tokio::test]
async fn an_object_is_not_blamed_for_what_an_earlier_one_left() {
    let runner = resident(SERVER);
    let first = pid(&runner, "leak=1").await;
    assert_ne!(pid(&runner, "[ -z \"$leak\" ] || exit 1").await, first);
    // Its second response must not pass for that of the next object.
    let twice = r#"echo "{\"id\": $id}""#;
    assert!(describe(&runner, twice).await.unwrap().fields.is_empty());
    pid(&runner, "true").await;
}

#[tokio::test]
async fn a_dropped_request_ends_the_program() {
    let runner = resident(SERVER);
    let first = pid(&runner, "true").await;
    let slow = describe(&runner, "sleep 1000");
    let dropped = tokio::time::timeout(Duration::from_millis(50), slow).await;
    assert!(dropped.is_err());
    assert_ne!(pid(&runner, "true").await, first);
}

#[tokio::test]
async fn a_failed_start_is_not_blamed_on_the_object() {
    for (script, cause) in [
        ("echo no model in $$ >&2; exit 1", "no model"),
        ("echo loading $$", "loading"),
    ] {
        let runner = resident(script);
        let failure = describe(&runner, "true").await.unwrap_err();
        let text = failure.to_string();
        assert!(failure.is_transient() && text.contains(cause), "{text}");
        assert!(text.contains("extractor x"), "{text}");
    }
}
