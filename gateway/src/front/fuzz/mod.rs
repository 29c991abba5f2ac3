//! Entry points for the fuzz targets in `tests/fuzz/`. Each takes arbitrary bytes, panics if an
//! invariant breaks, and returns whether the input was accepted.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use enfilade_iam::{Caller, Policy, PolicyKind, Request};
use futures::{FutureExt, StreamExt, stream};
use s3s::S3Result;

use crate::front::auth::{self, Payload};
use crate::front::form::parser::{Fields, Form};
use crate::front::form::policy::PostPolicy;
use crate::front::request::{Head, Operation};
use crate::store::identity::Credential;
use crate::store::tier::format::{Component, CopyName, crc64};
use crate::store::tier::pack::{Part, TABLE_LEN, member};

/// The time of the signatures in the seeds: the start of 2030.
const NOW: i64 = 1_893_456_000;

/// Signed requests that announce an `aws-chunked` body, with and without chunk signatures.
const CHUNKED_HEADS: [&[u8]; 2] = [
    include_bytes!("signed-head.txt"),
    include_bytes!("unsigned-head.txt"),
];

/// Parses the name of a copy, and the table of a pack. The table gets its CRC, so that the rest of
/// it counts.
pub fn pack(input: &[u8]) -> bool {
    let mut table = [&b"ENFPACK\x01"[..], input].concat();
    table.resize(TABLE_LEN - 8, 0);
    table.extend(crc64(&[b"packdata", &table]).to_be_bytes());
    let mut end = TABLE_LEN as u64;
    for (range, _) in Part::Data
        .decode("pack", &table)
        .iter()
        .flat_map(|it| it.slots.values())
    {
        assert!(range.start == end && !range.is_empty(), "members overlap");
        end = range.end;
    }
    let text = String::from_utf8_lossy(input);
    let name = CopyName::parse(&text);
    assert!(name.is_none_or(|name| name.slot == member(&text).map(|(_, slot)| slot)));
    Component::parse(&Component::Manifest.object(&text));
    name.is_some()
}

/// Parses and evaluates an identity, bucket or trust policy.
pub fn policy(input: &[u8]) -> bool {
    let text = String::from_utf8_lossy(input);
    let values = [
        ("aws:currenttime", "2030-01-01T00:00:00Z"),
        ("aws:securetransport", "true"),
        ("aws:sourceip", "192.0.2.1"),
        ("s3:max-keys", "5"),
        ("s3:prefix", "é*?"),
        ("s3:requestobjecttagkeys", "a"),
    ];
    let context =
        BTreeMap::from(values.map(|(key, value)| (key.to_owned(), vec![value.to_owned()])));
    let kinds = [PolicyKind::Identity, PolicyKind::Bucket, PolicyKind::Trust];
    let mut is_accepted = false;
    for policy in kinds
        .into_iter()
        .flat_map(|kind| Policy::parse(&text, kind))
    {
        is_accepted = true;
        std::hint::black_box((policy.is_public(), policy.check_bucket("bucket").is_ok()));
        for (action, resource) in [
            ("s3:GetObject", "arn:aws:s3:::bucket/a/é"),
            ("s3:ListBucket", "arn:aws:s3:::bucket"),
            ("sts:AssumeRole", "arn:aws:iam::000000000000:role/r"),
        ] {
            let request = Request {
                action,
                resource,
                context: &context,
            };
            std::hint::black_box(policy.evaluate(None, &request));
            std::hint::black_box(policy.evaluate(Some(&Caller::root()), &request));
        }
    }
    is_accepted
}

/// Parses and verifies a form with the boundary `b`.
pub fn form(input: &[u8]) -> bool {
    let (whole, split) = (
        read_form(input, usize::MAX),
        read_form(input, piece_len(input)),
    );
    let (Some(whole), Some(split)) = (whole, split) else {
        return false;
    };
    assert_eq!(whole, split, "the form depends on how it arrives");
    let (fields, content) = whole;
    // Mutations of base64 rarely give JSON, so the file also serves as a policy.
    let plain = PostPolicy::parse(&content).and_then(|policy| policy.check(&fields, NOW));
    std::hint::black_box(plain.is_ok());
    let policy = fields.get("policy").map(|text| PostPolicy::decode(text));
    let is_allowed = policy.is_none_or(|one| one.is_ok_and(|one| one.check(&fields, NOW).is_ok()));
    let is_signed = crate::front::form::signature::verify(&fields, resolve).is_ok();
    crate::front::form::as_put(&fields).is_ok() && is_allowed && is_signed
}

/// Decodes an `aws-chunked` body.
pub fn chunked(input: &[u8]) -> bool {
    let [signed, unsigned] = CHUNKED_HEADS.map(|head| {
        let [whole, split] = [usize::MAX, piece_len(input)].map(|piece_len| {
            let (head, _) = parse_request(head).expect("the built-in request is valid");
            let verified = auth::verify(&head, NOW, &resolve);
            let (_, payload) = verified.expect("the built-in request is signed");
            decode(payload, input, piece_len)
        });
        assert_eq!(whole, split, "the content depends on how it arrives");
        whole
    });
    let is_forged = signed.as_ref().is_some_and(|content| content != b"body");
    assert!(
        !is_forged,
        "content that the seed did not sign was accepted"
    );
    signed.or(unsigned).is_some()
}

/// Verifies a request, given as `METHOD TARGET`, lines of `name:value`, an empty line and a body.
pub fn signature(input: &[u8]) -> bool {
    let Some((mut head, body)) = parse_request(input) else {
        return false;
    };
    let proxies = Vec::from_iter("10.0.0.0/8".parse());
    let proxy = (Some([10, 0, 0, 1].into()), false);
    std::hint::black_box(super::proxy::forwarded(&proxies, proxy, &head.headers));
    std::hint::black_box(auth::authenticate_sts(&head, body, NOW, &resolve).is_ok());
    let Ok((signed, payload)) = auth::verify(&head, NOW, &resolve) else {
        return false;
    };
    let normalized =
        Operation::of(&head).and_then(|operation| head.normalize(operation, &payload, &[]));
    normalized.is_ok() && decode(payload, body, usize::MAX).is_some() && signed.is_some()
}

fn resolve(_access_key: &str, _token: Option<&str>) -> S3Result<Credential> {
    Ok(Credential {
        caller: Caller::root(),
        secret_key: "secret".into(),
        next_secret_key: None,
    })
}

fn piece_len(input: &[u8]) -> usize {
    1 + input.len() % 61
}

fn read_form(input: &[u8], piece_len: usize) -> Option<(Fields, Vec<u8>)> {
    let pieces: Vec<_> = input
        .chunks(piece_len)
        .map(Bytes::copy_from_slice)
        .collect();
    let read = async {
        let body = stream::iter(pieces).map(Ok).boxed();
        let mut form = Form::read("multipart/form-data; boundary=b", body)
            .await
            .ok()?;
        let mut content = Vec::new();
        while let Some(piece) = form.file.next().await.ok()? {
            content.extend(piece);
        }
        let fields = crate::front::form::complete(form.fields, &form.filename, "bucket");
        Some((fields.ok()?, content))
    };
    read.now_or_never()
        .expect("a complete body needs no waiting")
}

fn decode(mut payload: Payload, body: &[u8], piece_len: usize) -> Option<Vec<u8>> {
    let mut content = VecDeque::new();
    for piece in body.chunks(piece_len) {
        payload
            .push(Bytes::copy_from_slice(piece), &mut content)
            .ok()?;
    }
    payload.finish().ok()?;
    Some(content.into_iter().flatten().collect())
}

fn parse_request(input: &[u8]) -> Option<(Head, &[u8])> {
    let end = input.windows(2).position(|pair| pair == b"\n\n")?;
    let mut lines = input[..end].split(|byte| *byte == b'\n');
    let (method, target) = std::str::from_utf8(lines.next()?).ok()?.split_once(' ')?;
    let mut request = http::Request::builder().method(method).uri(target);
    for line in lines {
        let colon = line.iter().position(|byte| *byte == b':')?;
        request = request.header(&line[..colon], &line[colon + 1..]);
    }
    let (parts, ()) = request.body(()).ok()?.into_parts();
    let head = Head::parse(parts, Some("s3.test"));
    Some((head.ok()?, &input[end + 2..]))
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    /// A seed that is refused early would leave the code behind it unfuzzed.
    #[test]
    fn every_seed_is_accepted() {
        let seeds = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/fuzz/seeds");
        for (name, target) in [
            ("chunked", super::chunked as fn(&[u8]) -> bool),
            ("form", super::form),
            ("pack", super::pack),
            ("policy", super::policy),
            ("signature", super::signature),
        ] {
            for seed in std::fs::read_dir(seeds.join(name)).unwrap() {
                let path = seed.unwrap().path();
                let input = std::fs::read(&path).unwrap();
                assert!(target(&input), "{}", path.display());
                for len in 0..input.len() {
                    target(&input[..len]);
                }
            }
        }
    }
}
