//! URL encoding of listed keys, and continuation tokens.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use percent_encoding::AsciiSet;
use s3s::S3Result;
use s3s::dto::EncodingType;

use crate::front::request::uri;
use crate::front::s3::errors;

/// The bytes that `encoding-type=url` escapes.
const ESCAPED: &AsciiSet = &uri::PATH.remove(b'*');

/// The first character of a token, which identifies its format.
const TOKEN_VERSION: char = '1';

/// The first character of a token that resumes inside a common prefix not yet listed.
const TOKEN_INSIDE: char = '2';

/// The encoding of keys in a response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Encoding {
    /// Unencoded.
    Plain,
    /// URL-encoded, because XML cannot represent every key.
    Url,
}

impl Encoding {
    /// Parses the `encoding-type` parameter.
    ///
    /// # Errors
    /// `InvalidArgument` for anything but `url`.
    pub(crate) fn of(encoding: Option<&EncodingType>) -> S3Result<Self> {
        match encoding.map(EncodingType::as_str) {
            None | Some("") => Ok(Self::Plain),
            Some(text) if text.eq_ignore_ascii_case("url") => Ok(Self::Url),
            Some(_) => Err(errors::invalid_argument(
                "Invalid Encoding Method specified in Request",
            )),
        }
    }

    /// Encodes a key.
    pub(crate) fn write(self, text: &str) -> String {
        match self {
            Self::Plain => text.to_owned(),
            Self::Url => uri::encode(text, ESCAPED),
        }
    }

    /// The `EncodingType` element of the response.
    pub(crate) fn to_dto(self) -> Option<EncodingType> {
        (self == Self::Url).then(|| EncodingType::from_static(EncodingType::URL))
    }
}

/// Encodes a listing position as an opaque token.
pub(crate) fn token(place: &str) -> String {
    format!("{TOKEN_VERSION}{}", URL_SAFE_NO_PAD.encode(place))
}

/// Decodes the listing position in a token.
///
/// # Errors
/// `InvalidArgument` when the token is malformed.
pub(crate) fn place(token: &str) -> S3Result<String> {
    let bytes = token
        .strip_prefix(TOKEN_VERSION)
        .and_then(|rest| URL_SAFE_NO_PAD.decode(rest).ok());
    let wrong = || errors::invalid_argument("The continuation token provided is incorrect");
    bytes
        .and_then(|bytes| String::from_utf8(bytes).ok())
        .ok_or_else(wrong)
}

/// Like [`token`]; `inside` marks a position inside a common prefix not yet listed.
pub(crate) fn token_inside(at: &str, inside: bool) -> String {
    match inside {
        true => format!("{TOKEN_INSIDE}{}", URL_SAFE_NO_PAD.encode(at)),
        false => token(at),
    }
}

/// Decodes a token from [`token_inside`] into its position and `inside` flag.
///
/// # Errors
/// `InvalidArgument` when the token is malformed.
pub(crate) fn place_inside(token: &str) -> S3Result<(Option<String>, bool)> {
    match token.strip_prefix(TOKEN_INSIDE) {
        Some(rest) => Ok((Some(place(&format!("{TOKEN_VERSION}{rest}"))?), true)),
        None => Ok((Some(place(token)?), false)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::{any, prop_assert_eq, proptest};

    #[test]
    fn url_encoding_leaves_slashes_and_encodes_what_xml_cannot_hold() {
        assert_eq!(
            Encoding::Url.write("a/b c+\u{1}\u{e9}"),
            "a/b%20c%2B%01%C3%A9"
        );
        assert_eq!(Encoding::Plain.write("a b"), "a b");
    }

    #[test]
    fn a_token_of_another_form_is_refused() {
        for wrong in ["", "1!", "2YQ", "1_w"] {
            assert!(place(wrong).is_err(), "{wrong}");
        }
    }

    proptest! {
        #[test]
        fn every_place_reads_back_from_its_token(key in any::<String>()) {
            for inside in [false, true] {
                let read = place_inside(&token_inside(&key, inside)).unwrap();
                prop_assert_eq!(read, (Some(key.clone()), inside));
            }
            prop_assert_eq!(place(&token(&key)).unwrap(), key);
        }
    }
}
