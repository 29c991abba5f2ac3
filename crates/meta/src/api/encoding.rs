//! The encoding of rows, commands and messages: a version byte, then postcard.
//!
//! Postcard's wire format is stable and documented (<https://postcard.rs>). Enum
//! variants are numbered by position: append new ones, and never remove or reorder any within a
//! version. Readers reject unknown versions (PROTOCOLS 10).

use std::convert::Infallible;

use postcard::{DecodeError, DeserializerError, UnexpectedEnd};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::level::{Format, version};

/// The version that this build writes, and the only one that it reads.
pub const VERSION: u8 = version(Format::Encoding);

const SERIALIZABLE: &str = "postcard can serialize every encoded type";

/// The error of postcard's functions that read a slice.
pub(crate) type PostcardError = DeserializerError<UnexpectedEnd, Infallible>;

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
    let mut bytes = Vec::with_capacity(encoded_len(value));
    bytes.push(VERSION);
    postcard::to_extend(value, &mut bytes).expect(SERIALIZABLE);
    bytes
}

/// The length of the result of [`encode`], computed without copying the value.
pub fn encoded_len<T: Serialize>(value: &T) -> usize {
    1 + postcard::serialized_size(value).expect(SERIALIZABLE)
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
    let (value, rest) = postcard::take_from_bytes(body::<T>(bytes)?).map_err(undecodable::<T>)?;
    let tail = (!rest.is_empty()).then(|| take_all(rest)).transpose()?;
    Ok((value, tail))
}

/// Decodes the leading fields of an encoded value as a `T`, and returns the remaining bytes.
pub(crate) fn decode_start<'a, T: Deserialize<'a>>(
    bytes: &'a [u8],
) -> Result<(T, &'a [u8]), EncodingError> {
    postcard::take_from_bytes(body::<T>(bytes)?).map_err(undecodable::<T>)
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
    match postcard::take_from_bytes(body).map_err(undecodable::<T>)? {
        (value, []) => Ok(value),
        (_, rest) => Err(malformed::<T>(format!("{} trailing bytes", rest.len()))),
    }
}

fn undecodable<T>(error: PostcardError) -> EncodingError {
    match error {
        DeserializerError::Decode(DecodeError::Pop(_)) => malformed::<T>("the input ends early"),
        error => malformed::<T>(format!("invalid value ({error})")),
    }
}

fn malformed<T>(reason: impl std::fmt::Display) -> EncodingError {
    EncodingError::Malformed {
        what: std::any::type_name::<T>(),
        reason: reason.to_string(),
    }
}

/// `#[serde(with = "byte_vec")]` for `Vec<u8>`. The encoding is that of a plain `Vec<u8>`, but the
/// bytes are copied at once instead of one by one.
pub(crate) mod byte_vec {
    use serde::de::{SeqAccess, Visitor};
    use serde::{Deserializer, Serializer};

    pub(crate) fn serialize<S: Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(bytes)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Vec<u8>, D::Error> {
        deserializer.deserialize_byte_buf(ByteString)
    }

    struct ByteString;

    impl<'de> Visitor<'de> for ByteString {
        type Value = Vec<u8>;

        fn expecting(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            formatter.write_str("a byte string")
        }

        fn visit_bytes<E>(self, bytes: &[u8]) -> Result<Vec<u8>, E> {
            Ok(bytes.to_vec())
        }

        /// JSON has no byte strings, and writes them as arrays.
        fn visit_seq<A: SeqAccess<'de>>(self, mut array: A) -> Result<Vec<u8>, A::Error> {
            std::iter::from_fn(|| array.next_element::<u8>().transpose()).collect()
        }
    }
}

/// `#[serde(with = "bytes_field")]` for `Bytes`: length and raw bytes.
pub mod bytes_field {
    use bytes::Bytes;
    use serde::{Deserializer, Serializer};

    use super::byte_vec;

    /// Writes the bytes as one byte string.
    ///
    /// # Errors
    /// When the serializer fails.
    pub fn serialize<S: Serializer>(bytes: &Bytes, serializer: S) -> Result<S::Ok, S::Error> {
        byte_vec::serialize(bytes, serializer)
    }

    /// Reads one byte string.
    ///
    /// # Errors
    /// When the deserializer fails.
    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Bytes, D::Error> {
        byte_vec::deserialize(deserializer).map(Bytes::from)
    }
}

/// `Bytes` inside another container.
#[derive(Serialize, serde::Deserialize)]
struct Wrapped(#[serde(with = "bytes_field")] bytes::Bytes);

/// `Option<Bytes>` as a length and raw bytes.
pub(crate) mod optional_bytes {
    use bytes::Bytes;
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    use super::Wrapped;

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

    use super::Wrapped;

    pub(crate) fn serialize<S: Serializer>(
        all: &[(String, Bytes)],
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(all.iter().map(|(name, body)| (name, Wrapped(body.clone()))))
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Vec<(String, Bytes)>, D::Error> {
        let all = Vec::<(String, Wrapped)>::deserialize(deserializer)?.into_iter();
        Ok(all.map(|(name, body)| (name, body.0)).collect())
    }
}

/// The keys and values of rows, each as a length and raw bytes.
pub mod byte_rows {
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    use super::byte_vec;
    use crate::rows::Row;

    #[derive(Serialize)]
    struct Borrowed<'a>(#[serde(with = "byte_vec")] &'a [u8]);

    #[derive(Deserialize)]
    struct Owned(#[serde(with = "byte_vec")] Vec<u8>);

    pub fn serialize<S: Serializer>(rows: &[Row], serializer: S) -> Result<S::Ok, S::Error> {
        let rows = rows.iter();
        serializer.collect_seq(rows.map(|(key, value)| (Borrowed(key), Borrowed(value))))
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<Row>, D::Error> {
        let rows = Vec::<(Owned, Owned)>::deserialize(deserializer)?.into_iter();
        Ok(rows.map(|(key, value)| (key.0, value.0)).collect())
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
    fn a_byte_string_is_encoded_like_a_vector_and_decoded_in_one_piece() {
        use serde::de::value::{BytesDeserializer, Error, SeqDeserializer};

        for len in [0, 1, 127, 128, 70_000] {
            let plain: Vec<u8> = (0..=255).cycle().take(len).collect();
            let encoded = encode(&plain);
            assert_eq!(encode(&Wrapped(plain.clone().into())), encoded);
            assert_eq!(decode::<Wrapped>(&encoded).unwrap().0, plain);
            assert!(decode::<Wrapped>(&encoded[..encoded.len() - 1]).is_err());
            // This source offers no single elements.
            let whole = BytesDeserializer::<Error>::new(&plain);
            assert_eq!(bytes_field::deserialize(whole).unwrap(), plain);
            let array = SeqDeserializer::<_, Error>::new(plain.iter().copied());
            assert_eq!(bytes_field::deserialize(array).unwrap(), plain);
        }
    }

    #[test]
    fn rows_are_encoded_like_plain_vectors_into_a_buffer_of_their_size() {
        #[derive(Serialize, serde::Deserialize)]
        struct Chunk(#[serde(with = "byte_rows")] Vec<crate::rows::Row>);

        let rows = vec![(vec![], vec![200; 5000]), (vec![0, 255], vec![])];
        let encoded = encode(&Chunk(rows.clone()));
        assert_eq!(encoded, encode(&rows));
        assert_eq!(encoded.capacity(), encoded.len());
        assert_eq!(decode::<Chunk>(&encoded).unwrap().0, rows);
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
