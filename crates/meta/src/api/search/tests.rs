//! Tests of filters on single records.

use std::collections::BTreeMap;

use enfilade_placement::Stamp;

use super::*;
use crate::api::extension::{Acl, Extension, Extensions};
use crate::api::extracted::{Extracted, FieldValue};
use crate::api::record::{Attributes, Content, VersionKind};
use crate::api::residency::{RemoteCopy, Residency};

const COLD: RemoteId = RemoteId(7);

/// 2026-01-01T00:00:00Z.
const NEW_YEAR_MS: u64 = 1_767_225_600_000;

fn map(entries: &[(&str, &str)]) -> BTreeMap<String, String> {
    let entries = entries.iter();
    entries
        .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
        .collect()
}

fn clip() -> ObjectRecord {
    let columns = FieldValue::List(vec!["id".to_owned(), "name".to_owned()]);
    let fields = [
        ("video.height", FieldValue::Integer(2160)),
        ("video.duration", FieldValue::Float(1.5)),
        ("exif.taken", FieldValue::Time(0)),
        ("table.columns", columns),
        ("external.format.size", FieldValue::Text("9".to_owned())),
    ];
    let extracted = Extracted {
        fields: fields.map(|(name, value)| (name.to_owned(), value)).into(),
        ..Extracted::default()
    };
    let acl = Acl {
        owner: "owner".to_owned(),
        grants: Vec::new(),
    };
    let tags = [
        ("Cost Center", "42"),
        ("SHOW", "south"),
        ("Take", "7"),
        ("a.b", "dot"),
        ("show", "north"),
    ];
    ObjectRecord {
        stamp: Stamp::new(300),
        kind: VersionKind::Object,
        null_version: true,
        len: 5000,
        etag: "abc".to_owned(),
        modified_ms: NEW_YEAR_MS,
        attributes: Attributes {
            headers: map(&[("cache-control", "none"), ("content-type", "video/mp4")]),
            metadata: map(&[("camera-id", "é1"), ("show", "west")]),
            tags: map(&tags),
            ..Attributes::default()
        },
        checksum: None,
        parts: vec![4000, 1000],
        content: Content::Blobs(Vec::new()).extended(
            0,
            Extensions::from_iter([Extension::Acl(acl), Extension::Extracted(extracted)]),
        ),
    }
}

fn filter(expression: &str) -> Result<Filter, InvalidExpression> {
    Filter::new(&Condition {
        expression: expression.to_owned(),
        now_ms: NEW_YEAR_MS + 1,
        tiers: vec![(COLD, "COLD".to_owned())],
    })
}

fn matches(expression: &str, record: &ObjectRecord) -> bool {
    filter(expression).unwrap().matches("clips/a.mp4", record)
}

#[test]
fn every_field_has_its_value() {
    for expression in [
        "",
        "key LIKE 'clips/%.mp4' AND KEY = 'clips/a.mp4'",
        "size = 5000 AND etag = 'abc' AND content_type = 'video/mp4'",
        "modified = CAST('2026-01-01T00:00:00Z' AS TIMESTAMP) AND modified < UTCNOW()",
        "accessed IS MISSING AND class = 'STANDARD' AND location = 'local'",
        "tags.show = 'north' AND tags.SHOW = 'south' AND tags.take = 7",
        r#"tags."Cost Center" > 41 AND tags."a.b" = 'dot' AND tags['a.b'] = 'dot'"#,
        r#"tags."take" IS MISSING AND tags.other IS MISSING"#,
        r#"meta.show = 'west' AND meta."Camera-Id" = 'é1'"#,
        "video.height >= 2160 AND Video.Duration = 1.5 AND video.width IS MISSING",
        "exif.taken < modified AND external.format.size = 9",
        "'name' IN table.columns AND table.columns[0] = 'id' AND table.columns[2] IS MISSING",
    ] {
        assert!(matches(expression, &clip()), "{expression}");
        let negated = format!("NOT ({expression})");
        assert!(
            expression.is_empty() || !matches(&negated, &clip()),
            "{negated}"
        );
    }
}

#[test]
fn a_missing_field_a_failure_and_a_delete_marker_do_not_match() {
    for expression in [
        "tags.other = 'x'",
        "tags.other <> 'x'",
        "CAST(key AS INT) > 0",
        "size / 0 > 0",
    ] {
        assert!(!matches(expression, &clip()), "{expression}");
    }
    let content = Content::Blobs(Vec::new());
    assert!(matches(
        "video.height IS MISSING",
        &ObjectRecord { content, ..clip() }
    ));
    let kind = VersionKind::DeleteMarker;
    assert!(!matches("", &ObjectRecord { kind, ..clip() }));
}

#[test]
fn location_and_class_follow_the_copies() {
    let local = || Content::Blobs(Vec::new());
    for (content, state, class, expected) in [
        (local(), CopyState::Pending, None, "local STANDARD"),
        (local(), CopyState::Damaged, None, "local STANDARD"),
        (local(), CopyState::Verified, None, "premigrated STANDARD"),
        (local(), CopyState::Verified, Some(COLD), "premigrated COLD"),
        (
            Content::Remote,
            CopyState::Verified,
            Some(COLD),
            "migrated COLD",
        ),
        (
            Content::Remote,
            CopyState::Source,
            None,
            "migrated STANDARD",
        ),
    ] {
        let copy = RemoteCopy {
            remote: COLD,
            name: "name".to_owned(),
            state,
            since_ms: 0,
        };
        let residency = Residency {
            copies: vec![copy],
            class,
            accessed_ms: 1,
            ..Residency::default()
        };
        let content = content.resident(1, Extensions::default(), residency);
        let expression = format!("location || ' ' || class = '{expected}' AND accessed < modified");
        assert!(
            matches(&expression, &ObjectRecord { content, ..clip() }),
            "{expected}"
        );
    }
}

#[test]
fn an_unknown_name_is_refused_with_the_known_ones() {
    for name in [
        "show",
        "tag.show",
        "tags",
        "tags.a.b",
        "video",
        "size.x",
        "key[0]",
        "\"\u{1b}\"",
    ] {
        let error = filter(&format!("{name} = 1")).unwrap_err().to_string();
        assert!(
            error.contains("tags.NAME") && !error.contains('\u{1b}'),
            "{error}"
        );
    }
    for expression in [
        "size >",
        "size",
        "size > '1 GB'",
        "size > 1000 AND modified < '01/02/2027'",
        "size > 0 OR NOT (video.height > '4k')",
        "exif.taken > 'yesterday'",
    ] {
        assert!(filter(expression).is_err(), "{expression}");
    }
}

#[test]
fn a_misspelled_extracted_field_is_refused_with_those_of_its_group() {
    for (name, offered) in [
        ("video.heigth", "video.height"),
        ("VIDEO.height.x", "video.codec"),
        ("video.height[0]", "video.height"),
        ("table.column[0]", "table.columns"),
        ("extraction.\"\u{1b}\"", "extraction.error"),
    ] {
        let error = filter(&format!("{name} IS MISSING")).unwrap_err();
        let error = error.to_string();
        assert!(error.contains(offered), "{error}");
        assert!(!error.contains("exif.") && !error.contains('\u{1b}'));
    }
    assert!(matches("external.any.name[1] IS MISSING", &clip()));
}

#[test]
fn a_damaged_record_is_an_error_and_not_a_miss() {
    let encoded = encoding::encode(&clip());
    for expression in ["tags.show = 'north'", "video.height > 0"] {
        let filter = filter(expression).unwrap();
        for len in 0..encoded.len() {
            assert_ne!(
                filter.matches_encoded("k", &encoded[..len]),
                Ok(false),
                "{len}"
            );
        }
    }
}

#[test]
fn size_units_are_those_of_the_command_line() {
    let prefixed = ["k", "M", "g", "T", "P"].into_iter();
    let prefixed =
        prefixed.flat_map(|it| ["", "i", "iB", "B", "b"].map(|end| format!("{it}{end}")));
    for unit in prefixed.chain(["B", "byte", "bytes"].map(str::to_owned)) {
        for size in [format!("10{unit}"), format!("10 {unit}")] {
            let bytes: enfilade_placement::units::ByteSize = size.parse().unwrap();
            let expression = format!("{size} = {}", bytes.get());
            assert!(matches(&expression, &clip()), "{expression}");
        }
    }
}
