//! Percent-encoding of paths and queries.

use std::borrow::Cow;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

/// The bytes to escape in a query: all but the unreserved characters of RFC 3986.
const QUERY: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'_')
    .remove(b'.')
    .remove(b'~');

/// The bytes to escape in a path.
pub(crate) const PATH: &AsciiSet = &QUERY.remove(b'/');

/// Decodes a path; `None` when the result is not UTF-8. An invalid escape is kept as it is.
pub(super) fn decode_path(path: &str) -> Option<String> {
    Some(percent_decode_str(path).decode_utf8().ok()?.into_owned())
}

/// Splits a query into decoded names and values.
pub(super) fn decode_query(query: &str) -> Vec<(String, String)> {
    form_urlencoded::parse(query.as_bytes())
        .into_owned()
        .collect()
}

/// The canonical form of a decoded path.
pub(crate) fn encode_path(path: &str) -> Cow<'_, str> {
    utf8_percent_encode(path, PATH).into()
}

/// A key as the end of a URL. Clients would resolve `.` and `..` between unescaped slashes.
pub(super) fn encode_key(key: &str) -> String {
    let has_dots = key.split('/').any(|segment| matches!(segment, "." | ".."));
    encode(key, if has_dots { QUERY } else { PATH })
}

/// The order of the values of a repeated query parameter.
#[derive(Clone, Copy)]
pub(crate) enum ValueOrder {
    /// As Signature Version 4 specifies.
    Sorted,
    /// As minio-go signs them.
    AsSent,
}

/// The canonical form of a query: encoded, then sorted by name.
pub(crate) fn encode_query<'a>(
    pairs: impl Iterator<Item = &'a (String, String)>,
    order: ValueOrder,
) -> String {
    let mut pairs: Vec<[String; 2]> = pairs
        .map(|(name, value)| [encode(name, QUERY), encode(value, QUERY)])
        .collect();
    match order {
        ValueOrder::Sorted => pairs.sort_unstable(),
        ValueOrder::AsSent => pairs.sort_by(|a, b| a[0].cmp(&b[0])),
    }
    let pairs: Vec<String> = pairs.iter().map(|pair| pair.join("=")).collect();
    pairs.join("&")
}

/// Percent-encodes the bytes in `escaped` and all non-ASCII bytes.
pub(crate) fn encode(text: &str, escaped: &'static AsciiSet) -> String {
    utf8_percent_encode(text, escaped).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_query_is_decoded_and_invalid_escapes_stay() {
        let pairs = decode_query("a-b=1&a&c=%2fx+y%2B&d=%zz%4");
        let expected = [("a-b", "1"), ("a", ""), ("c", "/x y+"), ("d", "%zz%4")];
        let expected = expected.map(|(key, value)| (key.to_owned(), value.to_owned()));
        assert_eq!(pairs, expected);
        assert_eq!(
            encode_query(pairs.iter(), ValueOrder::Sorted),
            "a=&a-b=1&c=%2Fx%20y%2B&d=%25zz%254"
        );
    }

    #[test]
    fn a_plus_in_a_path_is_no_space() {
        assert_eq!(decode_path("/b/a+b%20c").unwrap(), "/b/a+b c");
        assert_eq!(decode_path("/b/%ff"), None);
    }
}
