//! Percent-encoding of paths and queries.

/// Decodes a path; none when the result is not UTF-8.
pub(super) fn decode_path(path: &str) -> Option<String> {
    String::from_utf8(decode(path)).ok()
}

/// Splits a query into decoded names and values.
pub(super) fn decode_query(query: &str) -> Vec<(String, String)> {
    let text = |part: &str| String::from_utf8_lossy(&decode(&part.replace('+', " "))).into_owned();
    let pairs = query.split('&').filter(|pair| !pair.is_empty());
    pairs
        .map(|pair| pair.split_once('=').unwrap_or((pair, "")))
        .map(|(name, value)| (text(name), text(value)))
        .collect()
}

/// A `%` that begins no escape stands for itself.
fn decode(text: &str) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text.as_bytes();
    while let [first, after @ ..] = rest {
        let mut byte = [*first];
        rest = after;
        if let (b'%', [high, low, after @ ..]) = (first, after)
            && hex::decode_to_slice([*high, *low], &mut byte).is_ok()
        {
            rest = after;
        }
        bytes.push(byte[0]);
    }
    bytes
}

/// The canonical form of a decoded path.
pub(crate) fn encode_path(path: &str) -> String {
    encode(path, b"-_.~/")
}

/// The canonical form of a query: encoded, then sorted.
pub(crate) fn encode_query<'a>(pairs: impl Iterator<Item = &'a (String, String)>) -> String {
    let mut pairs: Vec<[String; 2]> = pairs
        .map(|(name, value)| [encode(name, b"-_.~"), encode(value, b"-_.~")])
        .collect();
    pairs.sort_unstable();
    let pairs: Vec<String> = pairs.iter().map(|pair| pair.join("=")).collect();
    pairs.join("&")
}

/// Escapes every byte except letters, digits and those in `kept`.
pub(crate) fn encode(text: &str, kept: &[u8]) -> String {
    let mut out = String::with_capacity(text.len());
    for byte in text.bytes() {
        if byte.is_ascii_alphanumeric() || kept.contains(&byte) {
            out.push(char::from(byte));
        } else {
            out.push('%');
            out.push_str(&hex::encode_upper([byte]));
        }
    }
    out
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
            encode_query(pairs.iter()),
            "a=&a-b=1&c=%2Fx%20y%2B&d=%25zz%254"
        );
    }

    #[test]
    fn a_plus_in_a_path_is_no_space() {
        assert_eq!(decode_path("/b/a+b%20c").unwrap(), "/b/a+b c");
        assert_eq!(decode_path("/b/%ff"), None);
    }
}
