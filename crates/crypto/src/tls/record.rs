//! The framing of TLS 1.3 records (RFC 8446, section 5), with keys and nonces from rustls and the
//! AEADs of AWS-LC. Both directions work from one buffer into another, so they copy nothing.

use aws_lc_rs::aead::{self, Aad, LessSafeKey, UnboundKey};
use rustls::crypto::cipher::{Iv, Nonce, make_tls13_aad};
use rustls::{ConnectionTrafficSecrets, ContentType, Error, InvalidMessage, PeerMisbehaved};

const HEADER_LEN: usize = 5;
const TAG_LEN: usize = 16;

/// The version in the header of every encrypted record, which is that of TLS 1.2.
const VERSION: [u8; 2] = [3, 3];

/// The most content of a record.
pub(super) const CONTENT_MAX: usize = 1 << 14;

/// The bytes that [`Cipher::seal`] adds to the content: the header, the content type and the tag.
pub(super) const OVERHEAD: usize = HEADER_LEN + 1 + TAG_LEN;

/// The longest valid record. Padding counts as content.
pub(super) const RECORD_MAX: usize = CONTENT_MAX + OVERHEAD;

/// The most bytes of the records that carry one handshake message, as in rustls.
pub(super) const HANDSHAKE_MAX: usize = 0xffff;

/// The length of the record at the start of `bytes`, once its header is there.
pub(super) fn record_len(bytes: &[u8]) -> Option<usize> {
    let &[_, _, _, high, low] = bytes.first_chunk()?;
    Some(HEADER_LEN + usize::from(u16::from_be_bytes([high, low])))
}

/// An encrypted record of a valid length.
pub(super) struct Record<'a>(&'a [u8]);

impl<'a> Record<'a> {
    /// The record at the start of `bytes`; `None` until it is complete.
    pub(super) fn first(bytes: &'a [u8]) -> Result<Option<Self>, Error> {
        match record_len(bytes) {
            None => Ok(None),
            Some(_) if ContentType::from(bytes[0]) != ContentType::ApplicationData => {
                Err(InvalidMessage::InvalidContentType.into())
            }
            Some(_) if bytes[1..3] != VERSION => Err(InvalidMessage::UnknownProtocolVersion.into()),
            Some(..OVERHEAD) => Err(Error::DecryptError),
            Some(len @ ..=RECORD_MAX) => Ok(bytes.get(..len).map(Self)),
            Some(_) => Err(Error::PeerSentOversizedRecord),
        }
    }

    pub(super) const fn len(&self) -> usize {
        self.0.len()
    }

    /// The room that [`Cipher::open`] needs: for the content, its type and any padding.
    pub(super) const fn opened_len(&self) -> usize {
        self.len() - HEADER_LEN - TAG_LEN
    }
}

/// The traffic key of one direction, and the number of its next record.
pub(super) struct Cipher {
    key: LessSafeKey,
    iv: Iv,
    sequence: u64,
}

impl Cipher {
    pub(super) fn new((sequence, secrets): (u64, ConnectionTrafficSecrets)) -> Result<Self, Error> {
        let unsupported = || Error::General("the cipher suite is not supported".to_owned());
        let (algorithm, key, iv) = match secrets {
            ConnectionTrafficSecrets::Aes128Gcm { key, iv } => (&aead::AES_128_GCM, key, iv),
            ConnectionTrafficSecrets::Aes256Gcm { key, iv } => (&aead::AES_256_GCM, key, iv),
            ConnectionTrafficSecrets::Chacha20Poly1305 { key, iv } => {
                (&aead::CHACHA20_POLY1305, key, iv)
            }
            _ => return Err(unsupported()),
        };
        let key = UnboundKey::new(algorithm, key.as_ref()).map_err(|_| unsupported())?;
        let key = LessSafeKey::new(key);
        Ok(Self { key, iv, sequence })
    }

    /// The number of records under this key so far.
    pub(super) const fn records(&self) -> u64 {
        self.sequence
    }

    /// Uses up a sequence number, so that no nonce is repeated.
    fn next_nonce(&mut self) -> Option<aead::Nonce> {
        let nonce = Nonce::new(&self.iv, self.sequence);
        self.sequence = self.sequence.checked_add(1)?;
        Some(aead::Nonce::assume_unique_for_key(nonce.0))
    }

    /// Writes the next record to the start of `out`, and returns its length.
    pub(super) fn seal(
        &mut self,
        kind: ContentType,
        content: &[u8],
        out: &mut [u8],
    ) -> Result<usize, Error> {
        debug_assert!(content.len() <= CONTENT_MAX);
        self.seal_any_len(kind, content, out)
    }

    /// Like [`Cipher::seal`]. The fuzzer also makes records that are too long.
    pub(super) fn seal_any_len(
        &mut self,
        kind: ContentType,
        content: &[u8],
        out: &mut [u8],
    ) -> Result<usize, Error> {
        let len = content.len() + OVERHEAD;
        let (header, body) = out[..len].split_at_mut(HEADER_LEN);
        header.copy_from_slice(&make_tls13_aad(body.len()));
        let (sealed, end) = body.split_at_mut(content.len());
        let nonce = self.next_nonce().ok_or(Error::EncryptError)?;
        self.key
            .seal_out_of_place_scatter(
                nonce,
                Aad::from(header),
                content,
                sealed,
                &[kind.into()],
                end,
            )
            .map_err(|_| Error::EncryptError)?;
        Ok(len)
    }

    /// Authenticates the next record, and decrypts it into `out`, which has its
    /// [`Record::opened_len`]. Returns the type and the length of the content.
    pub(super) fn open(
        &mut self,
        record: &Record<'_>,
        out: &mut [u8],
    ) -> Result<(ContentType, usize), Error> {
        let (header, body) = record.0.split_at(HEADER_LEN);
        let (sealed, tag) = body.split_at(record.opened_len());
        let nonce = self.next_nonce().ok_or(Error::DecryptError)?;
        self.key
            .open_separate_gather(nonce, Aad::from(header), sealed, tag, out)
            .map_err(|_| Error::DecryptError)?;
        let len = out.iter().rposition(|byte| *byte != 0);
        let len = len.ok_or(PeerMisbehaved::IllegalTlsInnerPlaintext)?;
        Ok((out[len].into(), len))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sequence_number_never_wraps() {
        let cipher = || {
            let (key, iv) = ([1; 32].into(), [2; 12].into());
            Cipher::new((
                u64::MAX - 1,
                ConnectionTrafficSecrets::Aes256Gcm { key, iv },
            ))
            .unwrap()
        };
        let (mut sealer, mut opener, mut bytes) = (cipher(), cipher(), [0; OVERHEAD]);
        let kind = ContentType::ApplicationData;
        assert_eq!(sealer.seal(kind, &[], &mut bytes), Ok(OVERHEAD));
        assert_eq!(opener.open(&Record(&bytes), &mut [0]), Ok((kind, 0)));
        assert_eq!(opener.next_nonce().map(drop), None);
        assert_eq!(sealer.seal(kind, &[], &mut bytes), Err(Error::EncryptError));
    }
}
