//! The encoding of rows, commands and messages: a version byte, then postcard.
//!
//! Postcard's wire format is stable and documented (<https://postcard.jamesmunns.com>). Enum
//! variants are numbered by position: append new ones, and never remove or reorder any within a
//! version. Readers reject unknown versions (PROTOCOLS 10).

use serde::{Serialize, de::DeserializeOwned};

use super::level::{Format, Level, version};

/// The version that this build writes, and the only one that it reads.
pub const VERSION: u8 = version(Format::Encoding, Level::FIRST);

/// The input is not a value of the expected type and version.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum EncodingError {
    /// The input is empty.
    #[error("failed to decode {what}: empty input")]
    Empty {
        /// The type that was expected.
        what: &'static str,
    },
    /// The input was written by a newer or unknown release.
    #[error("failed to decode {what}: unsupported version {version} (supported: {VERSION})")]
    Version {
        /// The type that was expected.
        what: &'static str,
        /// The version byte found.
        version: u8,
    },
    /// The input is not a value of this type.
    #[error("failed to decode {what}: {reason}")]
    Malformed {
        /// The type that was expected.
        what: &'static str,
        /// The decoder's error message.
        reason: String,
    },
}

/// Encodes a value, with its version byte in front.
///
/// # Panics
/// Never for the types of this crate: they hold no sequences of unknown length and no types that
/// postcard cannot write.
pub fn encode<T: Serialize>(value: &T) -> Vec<u8> {
    postcard::to_extend(value, vec![VERSION]).expect("postcard can serialize every encoded type")
}

/// Decodes what [`encode`] wrote. Trailing bytes are an error.
///
/// # Errors
/// When the version is unknown, or the bytes are not a `T`.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, EncodingError> {
    take_all(body::<T>(bytes)?)
}

/// Decodes an encoded `T`, or an encoded `(T, U)`. This lets a row gain an optional tail.
pub(crate) fn decode_with_tail<T: DeserializeOwned, U: DeserializeOwned>(
    bytes: &[u8],
) -> Result<(T, Option<U>), EncodingError> {
    let (value, rest) = postcard::take_from_bytes(body::<T>(bytes)?).map_err(malformed::<T>)?;
    let tail = (!rest.is_empty()).then(|| take_all(rest)).transpose()?;
    Ok((value, tail))
}

/// Checks and strips the version byte.
fn body<T>(bytes: &[u8]) -> Result<&[u8], EncodingError> {
    let what = std::any::type_name::<T>();
    match bytes.split_first() {
        Some((&VERSION, body)) => Ok(body),
        Some((&version, _)) => Err(EncodingError::Version { what, version }),
        None => Err(EncodingError::Empty { what }),
    }
}

fn take_all<T: DeserializeOwned>(body: &[u8]) -> Result<T, EncodingError> {
    match postcard::take_from_bytes(body).map_err(malformed::<T>)? {
        (value, []) => Ok(value),
        (_, rest) => Err(malformed::<T>(format!("{} trailing bytes", rest.len()))),
    }
}

fn malformed<T>(reason: impl std::fmt::Display) -> EncodingError {
    EncodingError::Malformed {
        what: std::any::type_name::<T>(),
        reason: reason.to_string(),
    }
}

/// `#[serde(with = "bytes_field")]` for `Bytes`: length and raw bytes.
pub mod bytes_field {
    use bytes::Bytes;
    use serde::{Deserialize, Deserializer, Serializer};

    /// Writes the bytes as one byte string.
    ///
    /// # Errors
    /// When the serializer fails.
    pub fn serialize<S: Serializer>(bytes: &Bytes, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(bytes)
    }

    /// Reads one byte string.
    ///
    /// # Errors
    /// When the deserializer fails.
    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Bytes, D::Error> {
        Vec::<u8>::deserialize(deserializer).map(Bytes::from)
    }
}

/// `Option<Bytes>` as a length and raw bytes.
pub(crate) mod optional_bytes {
    use bytes::Bytes;
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    use super::bytes_field;

    #[derive(Serialize, Deserialize)]
    struct Wrapped(#[serde(with = "bytes_field")] Bytes);

    pub(crate) fn serialize<S: Serializer>(
        bytes: &Option<Bytes>,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        bytes.clone().map(Wrapped).serialize(serializer)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Option<Bytes>, D::Error> {
        Ok(Option::<Wrapped>::deserialize(deserializer)?.map(|wrapped| wrapped.0))
    }
}

/// `Vec<(String, Bytes)>`, each body as a length and raw bytes.
pub(crate) mod named_bytes {
    use bytes::Bytes;
    use serde::{Deserialize, Deserializer, Serializer};

    pub(crate) fn serialize<S: Serializer>(
        all: &[(String, Bytes)],
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(all.iter().map(|(name, body)| (name, &body[..])))
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Vec<(String, Bytes)>, D::Error> {
        let all = Vec::<(String, Vec<u8>)>::deserialize(deserializer)?.into_iter();
        Ok(all.map(|(name, body)| (name, body.into())).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_reads_back_and_trailing_bytes_are_refused() {
        let mut bytes = encode(&(7u32, "text".to_owned()));
        assert_eq!(decode::<(u32, String)>(&bytes), Ok((7, "text".to_owned())));
        bytes.push(0);
        assert!(matches!(
            decode::<(u32, String)>(&bytes),
            Err(EncodingError::Malformed { .. })
        ));
    }

    #[test]
    fn an_unknown_version_is_refused_by_name() {
        let error = decode::<u32>(&[2, 7]).unwrap_err();
        assert_eq!(
            error,
            EncodingError::Version {
                what: "u32",
                version: 2
            }
        );
        assert!(matches!(
            decode::<u32>(&[]),
            Err(EncodingError::Empty { .. })
        ));
    }
}
