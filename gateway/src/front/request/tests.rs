//! The decision on every operation and request header of botocore's model, and the URLs of objects.

use super::*;

const DECISIONS: &str = include_str!("decisions.txt");

fn head_of(request: http::request::Builder) -> S3Result<Head> {
    let parts = request.body(()).unwrap().into_parts().0;
    Head::parse(parts, Some("s3.test"))
}

/// The operation that serves `METHOD TARGET` with a header, and whether its handler gets that.
fn serve(line: &str, name: &str, value: &str) -> S3Result<(&'static str, bool)> {
    let (method, target) = line.split_once(' ').unwrap();
    let request = Request::builder().method(method).uri(target);
    let mut head = head_of(request.header(name, value))?;
    let operation = Operation::of(&head)?;
    let (_, extras) = head.normalize(operation, &Payload::Unsigned, &[])?;
    Ok((operation.name, extras.headers.contains_key(name)))
}

#[test]
fn every_operation_and_header_of_the_model_is_treated_as_decided() {
    let mut request = "";
    for line in DECISIONS.lines().filter(|line| !line.starts_with('#')) {
        let (decision, rest) = line.trim().split_once(' ').unwrap();
        if !line.starts_with(' ') {
            let (name, sample) = rest.split_once(' ').unwrap();
            request = sample;
            let found = match serve(request, "accept", "*/*") {
                Ok((row, _)) if row == name || row == format!("{name}Configuration") => "served",
                Ok((row, _)) => row,
                Err(_) => "refused",
            };
            assert_eq!(found, decision, "{line}");
            continue;
        }
        for header in rest.split(' ') {
            let (name, value) = header.split_once('=').unwrap_or((header, "1"));
            let found = match serve(request, name, value) {
                Ok((_, true)) => "honored",
                Ok((_, false)) => "ignored",
                Err(_) => "refused",
            };
            assert_eq!(found, decision, "{request} with {header}");
        }
    }
}

#[test]
fn a_url_has_the_scheme_host_and_style_of_its_request() {
    // HTTP/2 carries the host in the target, as here.
    for (target, secure, key, expected) in [
        (
            "http://s3.test:81/bkt/",
            false,
            "a b/#?+%",
            "http://s3.test:81/bkt/a%20b/%23%3F%2B%25",
        ),
        (
            "http://bkt.s3.test/k",
            true,
            "\u{e9}",
            "https://bkt.s3.test/%C3%A9",
        ),
        ("http://[::1]:81/bkt", false, "/k", "http://[::1]:81/bkt//k"),
        ("http://h/bkt", false, "a/../k", "http://h/bkt/a%2F..%2Fk"),
        ("/bkt/k", false, "k", "/bkt/k"),
    ] {
        let request = Request::post(target).extension(Client::new(None, secure));
        assert_eq!(head_of(request).unwrap().url_of(key), expected);
    }
}
