//! Receives XML request bodies, and rewrites them into the subset of XML that s3s parses correctly.

use std::time::Duration;

use bytes::Bytes;
use enfilade_meta::env::Clock;
use enfilade_remote::xml::character;
use futures::{Stream, StreamExt};
use quick_xml::escape::partial_escape;
use quick_xml::events::{BytesText, Event};
use quick_xml::{Reader, Writer};
use s3s::{S3Error, S3ErrorCode, S3Result};

use crate::front::request::budget::Reservation;
use crate::front::request::{BodyKind, Extras, Flag, Operation};
use crate::front::s3::checksum::Claims;
use crate::front::s3::{announced_len, errors};

/// The longest body. 1,000 keys of 1,024 bytes, each byte escaped in five, are 6 MB.
const LEN_MAX: u64 = 8 << 20;

/// The memory for all bodies: eight of the longest, or 500 typical multi-deletes.
pub(crate) const BUDGET: usize = 64 << 20;

/// The most elements of a body, which bounds its parsed size. 10,000 parts have at most 80,000.
const ELEMENTS_MAX: usize = 100_000;

/// The time in which a whole body must arrive.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The root elements of the documents that s3s parses, with their children. It skips any other
/// child of a root, but refuses unknown elements further down.
const CHILDREN: [(&str, &[&str]); 4] = [
    ("CompleteMultipartUpload", &["Part"]),
    (
        "CreateBucketConfiguration",
        &["Bucket", "Location", "LocationConstraint", "Tags"],
    ),
    ("Delete", &["Object", "Quiet"]),
    ("VersioningConfiguration", &["MfaDelete", "Status"]),
];

/// Reads a body to its end, verifies its checksums and returns it, normalized if it is XML.
///
/// # Errors
/// 400 when the body is too large, late, incomplete, corrupt or malformed; 503 without memory;
/// 501 for an element that would be skipped.
pub(crate) async fn receive(
    mut body: impl Stream<Item = S3Result<Bytes>> + Unpin,
    operation: &Operation,
    extras: &Extras,
    reservation: &mut Reservation,
    clock: &dyn Clock,
) -> S3Result<Vec<u8>> {
    let announced = announced_len(&extras.headers).ok();
    if announced.is_some_and(|len| len > LEN_MAX) {
        return Err(too_large());
    }
    let claims = match operation.has(Flag::ObjectChecksum) {
        true => Claims::of_md5(&extras.headers)?,
        false => Claims::of(&extras.headers)?,
    };
    let read = async {
        let mut len = 0;
        while let Some(bytes) = body.next().await.transpose()? {
            len += bytes.len() as u64;
            if len > LEN_MAX {
                return Err(too_large());
            }
            reservation.append(&bytes)?;
        }
        match announced.is_none_or(|announced| announced == len) {
            true => reservation.finish(),
            false => Err(errors::incomplete(
                "the XML body's length differs from the declared length",
            )),
        }
    };
    let document = tokio::select! {
        document = read => document?,
        () = clock.sleep(TIMEOUT) => return Err(errors::timed_out()),
    };
    claims.verify_bytes(&document, extras.trailers.as_ref())?;
    if operation.body == BodyKind::Json {
        return Ok(document);
    }
    let document = normalize(&document)?;
    if let Some(name) = skipped_element(&document) {
        let what = format!("the element {:.64}", name.escape_debug().to_string());
        return Err(errors::unsupported(operation.name, &what, "Remove it"));
    }
    Ok(document)
}

/// The first element that s3s would skip although it asks for something. A malformed document is
/// left to its parser.
fn skipped_element(document: &[u8]) -> Option<String> {
    let mut reader = Reader::from_str(std::str::from_utf8(document).ok()?);
    let mut children: Option<&[&str]> = None;
    loop {
        let start = match reader.read_event().ok()? {
            Event::Start(start) => start,
            Event::Eof => return None,
            _ => continue,
        };
        let name = start.name().into_inner();
        let Some(known) = children else {
            children = Some(CHILDREN.iter().find(|row| row.0 == name)?.1);
            continue;
        };
        let content = reader.read_text(start.name()).ok()?;
        let is_off = matches!(content.trim_ascii(), "" | "false" | "Disabled");
        if !known.contains(&name) && !is_off {
            return Some(name.to_owned());
        }
    }
}

/// Replaces CDATA sections, which s3s drops, and character references, some of which s3s rejects,
/// with plain text.
fn normalize(document: &[u8]) -> S3Result<Vec<u8>> {
    let mut reader = Reader::from_reader(document);
    let mut writer = Writer::new(Vec::with_capacity(document.len()));
    let text = |text: &str| Event::Text(BytesText::from_escaped(partial_escape(text).into_owned()));
    let mut elements = 0;
    loop {
        let event = match reader.read_event().map_err(malformed)? {
            Event::Eof => return Ok(writer.into_inner()),
            Event::DocType(_) => return Err(malformed("a DOCTYPE is not allowed")),
            Event::CData(data) => text(&data),
            Event::GeneralRef(name) if name.is_char_ref() => {
                let invalid = || malformed(format!("&{}; is not a character", &*name));
                let character = character(&name).ok_or_else(invalid)?;
                text(character.encode_utf8(&mut [0; 4]))
            }
            event => event,
        };
        elements += usize::from(matches!(event, Event::Start(_) | Event::Empty(_)));
        writer.write_event(event).map_err(malformed)?;
        if elements > ELEMENTS_MAX || writer.get_ref().len() as u64 > LEN_MAX {
            return Err(too_large());
        }
    }
}

fn malformed(cause: impl std::fmt::Display) -> S3Error {
    let text = format!("The XML you provided was not well-formed: {cause:.200}");
    errors::error(S3ErrorCode::MalformedXML, text)
}

fn too_large() -> S3Error {
    let text = format!("The XML body exceeds {LEN_MAX} bytes or {ELEMENTS_MAX} elements");
    errors::error(S3ErrorCode::MaxMessageLengthExceeded, text)
}

#[cfg(test)]
mod tests {
    use enfilade_meta::env::Env;
    use futures::stream;
    use http::Request;

    use super::*;
    use crate::front::request::Head;
    use crate::front::request::budget::Budget;

    #[test]
    fn cdata_and_character_references_become_text() {
        let document = "<K>a<![CDATA[&<b]]>&#x1F600;&#38;&lt;&#13;</K>";
        let normalized = String::from_utf8(normalize(document.as_bytes()).unwrap()).unwrap();
        assert!(
            normalized.starts_with("<K>a&amp;&lt;b\u{1F600}&amp;&lt;"),
            "{normalized}"
        );
    }

    #[test]
    fn invalid_and_huge_documents_are_refused() {
        for document in [
            "<K>&#xD800;</K>",
            "<K><![CDATA[a</K>",
            "<!DOCTYPE K><K/>",
            "<K></L>",
        ] {
            let error = normalize(document.as_bytes()).unwrap_err();
            assert_eq!(error.code(), &S3ErrorCode::MalformedXML, "{document}");
        }
        let error = normalize("<Part/>".repeat(ELEMENTS_MAX + 1).as_bytes()).unwrap_err();
        assert_eq!(error.code(), &S3ErrorCode::MaxMessageLengthExceeded);
    }

    #[tokio::test(start_paused = true)]
    async fn a_body_that_trickles_in_times_out() {
        let (parts, ()) = Request::post("/bucket?delete")
            .body(())
            .unwrap()
            .into_parts();
        let operation = Operation::of(&Head::parse(parts, None).unwrap()).unwrap();
        let body = stream::repeat(()).then(|()| async {
            tokio::time::sleep(Duration::from_secs(1)).await;
            Ok(Bytes::from_static(b" "))
        });
        let (extras, env) = (Extras::default(), Env::real());
        let mut reservation = Budget::new(BUDGET).reserve();
        let received = receive(
            body.boxed(),
            operation,
            &extras,
            &mut reservation,
            &*env.clock,
        );
        assert_eq!(
            received.await.unwrap_err().code(),
            &S3ErrorCode::RequestTimeout
        );
    }
}
