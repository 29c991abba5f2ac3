//! Tests with synthetic files. tests/clients/test_extracted_fields.py uses real encoders' files.

mod samples;

use std::sync::atomic::Ordering;

use proptest::prelude::*;

use self::samples::Sparse;
use super::*;
use crate::Limits;

const GIB: u64 = 1 << 30;
const PHOTO: &str = "image.width=6000 image.height=4000 exif.make=Acme_Inc";
const PRORES: &str = "video.codec=prores video.width=3840 video.height=2160 video.frame_rate=25";

async fn run(file: &Sparse, external: Option<&External>) -> Extracted {
    let sandbox = Sandbox::in_process(Limits::extraction());
    extract_fields(&sandbox, file, external).await.unwrap()
}

fn of_bytes(bytes: impl AsRef<[u8]>) -> Extracted {
    extract(&mut RangeFile::from_bytes(bytes.as_ref().to_vec()), &|_| {})
}

/// Checks fields that are written as `name=value`, with `_` for a space and `|` in a list.
#[track_caller]
fn assert_fields(found: &Extracted, expected: &str) {
    for (name, expected) in expected.split(' ').map(|one| one.split_once('=').unwrap()) {
        let value = match found.fields.get(name) {
            None => String::new(),
            Some(FieldValue::Bool(flag)) => flag.to_string(),
            Some(FieldValue::Integer(number) | FieldValue::Time(number)) => number.to_string(),
            Some(FieldValue::Float(number)) => number.to_string(),
            Some(FieldValue::Text(text)) => text.clone(),
            Some(FieldValue::List(items)) => items.join("|"),
        };
        assert_eq!(value.replace(' ', "_"), expected, "{name} in {found:?}");
    }
}

/// One file of each format with `data` bytes of media data, and some of its fields.
fn catalog(data: u64) -> Vec<(Sparse, &'static str)> {
    vec![
        (samples::jpeg(data, true), PHOTO),
        (samples::jpeg(data, false), "image.width=6000 exif.make="),
        (samples::png(data), PHOTO),
        (samples::webp(data), PHOTO),
        (samples::tiff(data), PHOTO),
        (samples::mov(data * 100, 25, true), PRORES),
        (samples::mov(data * 100, 25, false), PRORES),
        (samples::fragmented(data, true), "video.duration=200"),
        (
            samples::matroska(data * 100),
            "video.codec=vp9 video.height=1080 video.duration=90",
        ),
        (samples::wave(data * 6), "audio.codec=pcm_s16le"),
        (samples::mp3(data), "audio.codec=mp3 audio.duration=60"),
        (samples::flac(data), "audio.codec=flac audio.duration=10"),
        (
            samples::opus(data),
            "audio.sample_rate=48000 audio.duration=10",
        ),
    ]
}

#[tokio::test]
async fn only_the_headers_and_footers_of_large_files_are_read() {
    let rows = "id,name\n".to_owned() + &"1,north\n".repeat(10_000);
    let others = [
        // Four days at 25 frames per second: the table of sample sizes alone has 33 MiB.
        (
            samples::mov(900 * GIB, 8_640_000, false),
            "video.duration=345600 video.frame_rate=25",
        ),
        (samples::fragmented(100_000, false), "video.duration=200"),
        (samples::wave(192_000 * 36_000), "audio.duration=36000"),
        (
            Sparse::of(rows).zeros(GIB),
            "table.columns=id|name table.rows=",
        ),
    ];
    for (file, expected) in catalog(GIB).into_iter().chain(others) {
        let found = run(&file, None).await;
        assert_eq!(found.error, None, "{expected}");
        assert_fields(&found, expected);
        let read = file.read.load(Ordering::Relaxed);
        assert!(read <= 1 << 20, "{expected}: read {read} bytes");
    }
}

#[tokio::test]
async fn a_truncated_file_has_an_error_and_keeps_its_type() {
    for (mut file, expected) in catalog(1 << 20) {
        let whole = run(&file, None).await;
        file.size /= 2;
        let found = run(&file, None).await;
        assert_eq!(found.text("file.type"), whole.text("file.type"));
        let error = found.error.unwrap_or_default();
        assert!(error.contains("truncated"), "{expected}: {error:?}");
    }
}

#[tokio::test]
async fn a_truncated_file_keeps_the_fields_of_its_header() {
    let files = [
        (samples::jpeg(GIB, true), PHOTO),
        (samples::mov(GIB, 25, true), PRORES),
        (samples::fragmented(100_000, true), PRORES),
        (samples::matroska(GIB), "video.codec=vp9"),
        (samples::flac(GIB), "audio.channels=2"),
    ];
    for (mut file, expected) in files {
        file.size -= 1000;
        let found = run(&file, None).await;
        assert!(found.error.is_some(), "{expected}");
        assert_fields(&found, expected);
    }
}

#[tokio::test]
async fn a_file_of_nothing_but_headers_is_not_read_to_its_end() {
    let mut file = Sparse::of(b"\0\0\0\x10ftypisom\0\0\0\0");
    for _ in 0..2000 {
        file = file.then(b"\0\x01\0\0free").zeros(65_536 - 8);
    }
    let found = run(&file, None).await;
    assert_fields(&found, "file.type=video/mp4");
    assert!(found.error.unwrap().contains("headers exceed 16 MiB"));
    assert!(file.read.load(Ordering::Relaxed) <= 16 << 20);
}

#[tokio::test]
async fn a_file_whose_parser_is_stopped_keeps_its_type_and_reaches_the_external_program() {
    let sandbox = Sandbox::in_process(Limits {
        read: reader::BLOCK,
        ..Limits::extraction()
    });
    let external = External {
        types: vec!["image/*".to_owned()],
        ..shell(r#"echo '{"seen": 1}'"#)
    };
    let file = samples::png(1 << 20);
    let found = extract_fields(&sandbox, &file, Some(&external)).await;
    let found = found.unwrap();
    assert_fields(&found, "file.type=image/png image.width= external.seen=1");
    let error = found.error.unwrap();
    assert!(error.contains("image/png object: parsing needs"), "{error}");
}

#[test]
fn unknown_content_and_text_are_no_error() {
    let cases: [(&[u8], &str); 15] = [
        (b"", "application/octet-stream"),
        (b"\0\x01\x02\x03 unknown", "application/octet-stream"),
        (b"\xff\xfb\x90\0 one frame", "application/octet-stream"),
        (b"BM\0 is not a bitmap header", "application/octet-stream"),
        (b"Hello, world\n", "text/plain"),
        (b"Dear Sir,\n\nthanks, and so on.\nYours\n", "text/plain"),
        (b"one\ntwo\nthree\n", "text/plain"),
        (b"let a = 1;\nlet b = 2;\n", "text/plain"),
        (b"all:\n\tcc a.c\n\tcc b.c\n", "text/plain"),
        (b"{\"a\":1,\"b\":2}", "application/json"),
        (b"{\"a\":1,\"b\":2}\n{\"a\":3}\n", "application/x-ndjson"),
        (b"<?xml version='1.0'?><svg/>", "image/svg+xml"),
        (b"<!-- Generator -->\r\n<svg/>", "image/svg+xml"),
        (b"<!-- Generator --><html><svg/></html>", "text/html"),
        (b"%PDF-1.4\n1,2\n", "application/pdf"),
    ];
    for (bytes, kind) in cases {
        let found = of_bytes(bytes);
        assert_fields(&found, &format!("file.type={kind} table.columns="));
        assert_eq!(found.error, None);
    }
}

#[test]
fn columns_are_found_in_tables_as_people_save_them() {
    let utf16 = "\u{feff}BMI\tcafé\r\n1\t2\r\n3\t4\r\n".encode_utf16();
    let utf16: Vec<u8> = utf16.flat_map(u16::to_le_bytes).collect();
    let tables: [&[u8]; 12] = [
        "BMI,café\n1,2\n3,4\n".as_bytes(),
        "\u{feff}\"BMI\",\"café\"\r\n1,\"a\r\nb\"\r\n3,4".as_bytes(),
        "BMI,café\r1,2\r3,4\r".as_bytes(),
        "BMI;café\n1,5;2,5\n3,5;4,5\n".as_bytes(),
        "BMI|café\n1|2\n3|4\n".as_bytes(),
        "BMI, café\n1, 2\n3, 4\n".as_bytes(),
        "sep=:\nBMI:café\n1:2\n3:4\n".as_bytes(),
        "\n\nBMI,café\n\n1,2\n,\n3,4\n\n\x1a".as_bytes(),
        "Report,\n,\nBMI,café\n1,2\n3,4\n".as_bytes(),
        "# by a, b, and c\nBMI,café\n1,2\n3,4\n".as_bytes(),
        b"BMI,caf\xe9\n1,2\n3,4\n",
        &utf16,
    ];
    for table in tables {
        let found = of_bytes(table);
        assert_fields(&found, "table.columns=BMI|café table.rows=2");
        assert_eq!(found.error, None);
    }
    assert_fields(&of_bytes(&utf16), "file.extension=tsv");
    assert_fields(&of_bytes(",a\n0,x\n"), "table.columns=|a");
    assert_fields(&of_bytes("a,b,c"), "file.type=text/csv table.rows=0");
}

#[test]
fn an_open_quote_is_an_error_that_names_the_row() {
    let found = of_bytes("a,b\n1,2\n3,\"four\n5,6\n");
    assert_fields(&found, "table.columns=a|b table.rows=");
    assert!(found.error.unwrap().contains("quote in row 2"));
}

fn shell(script: &str) -> External {
    External {
        command: ["/bin/sh", "-c", script].map(String::from).into(),
        types: Vec::new(),
        network: false,
    }
}

fn mxf() -> Sparse {
    let header = Sparse::of(b"\x06\x0e\x2b\x34\x02\x05\x01\x01\x0d\x01\x02");
    header.zeros(100 * GIB).then("footer")
}

#[tokio::test]
async fn the_external_program_reads_both_ends_and_its_output_becomes_fields() {
    let external = shell(
        r#"printf '{"format": {"duration": "2.5", "Last Bytes": "%s", "ok": true}, "streams": [
            {"codec_type": "video", "codec_name": "png", "disposition": {"attached_pic": 1}},
            {"codec_type": "video", "codec_name": "dnxhd", "height": 1080,
             "avg_frame_rate": "0/0", "r_frame_rate": "30000/1001"},
            {"codec_type": "audio", "sample_rate": "48000"}]}' "$(tail -c 6 | tr -cd a-z)""#,
    );
    let file = mxf();
    let found = run(&file, Some(&external)).await;
    assert_fields(
        &found,
        "video.codec=dnxhd video.duration=2.5 video.frame_rate=29.97 audio.sample_rate=48000 \
         external.format.last_bytes=footer external.format.ok=true external.video.height=1080",
    );
    assert!(file.read.load(Ordering::Relaxed) <= 9 << 20);
    let found = run(&samples::mov(100, 25, true), Some(&external)).await;
    assert_fields(&found, PRORES);
    let found = run(&samples::png(100), Some(&external)).await;
    assert_fields(&found, "video.codec= external.format.ok=true");
}

#[tokio::test]
async fn a_failed_program_is_an_error_only_for_a_recording_that_nothing_else_reads() {
    for script in ["echo invalid data >&2; exit 1", "echo invalid data"] {
        let found = run(&mxf(), Some(&shell(script))).await;
        assert!(found.error.unwrap().contains("application/mxf"));
        for file in [Sparse::of("notes"), samples::mov(100, 25, true)] {
            let found = run(&file, Some(&shell(script))).await;
            assert_eq!(found.error, None);
            assert!(found.text("external.error").is_some());
        }
    }
}

#[tokio::test]
async fn a_program_runs_only_for_its_types_and_a_missing_one_is_retried() {
    let external = External {
        command: vec!["/nonexistent/ffprobe".to_owned()],
        types: vec!["video/*".to_owned(), "application/MXF".to_owned()],
        network: false,
    };
    let sandbox = Sandbox::in_process(Limits::extraction());
    for file in [mxf(), samples::mov(100, 25, true)] {
        let outcome = extract_fields(&sandbox, &file, Some(&external)).await;
        assert!(outcome.unwrap_err().is_transient());
    }
    assert_eq!(run(&samples::png(100), Some(&external)).await.error, None);
}

#[test]
fn invalid_settings_of_the_external_extractor_are_refused() {
    let check = |command: &[&str], kind: &str| {
        let command = command.iter().map(|&word| word.to_owned()).collect();
        let types = vec![kind.to_owned()];
        External {
            command,
            types,
            network: false,
        }
        .validate()
    };
    assert_eq!(check(&["ffprobe"], "video/*"), Ok(()));
    assert!(check(&[], "video/*").unwrap_err().contains("`command`"));
    assert_eq!(check(&["/opt/probe"], "video/*"), Ok(()));
    for program in ["./probe", "bin/probe", "~/probe"] {
        assert!(
            check(&[program], "video/*")
                .unwrap_err()
                .contains("absolute")
        );
    }
    for kind in ["mxf", "*/*", "video/m*", "video/", "video/*, audio/*"] {
        assert!(check(&["ffprobe"], kind).unwrap_err().contains(kind));
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(1000))]

    /// Some of these files make `lofty` panic. A failed allocation would abort the test.
    #[test]
    fn a_file_with_changed_bytes_always_has_a_result(
        sample: prop::sample::Index,
        changes in prop::collection::vec(
            (any::<prop::sample::Index>(), prop_oneof![Just(0), Just(0xff), any::<u8>()]),
            1..6,
        ),
    ) {
        let catalog = catalog(2);
        let (file, _) = sample.get(&catalog);
        let mut bytes = file.bytes(0..file.size);
        for (offset, byte) in changes {
            *offset.get_mut(&mut bytes) = byte;
        }
        prop_assert!(of_bytes(bytes).text("file.type").is_some());
    }
}
