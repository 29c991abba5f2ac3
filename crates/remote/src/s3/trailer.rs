//! Multipart uploads as AWS's SDKs send them over https, for the load generator: each part is an
//! unsigned `aws-chunked` body that ends with its CRC32.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use enfilade_digest::crc::{CrcAlgorithm, Digest};
use http::header::{CONTENT_ENCODING, ETAG};
use http::{HeaderMap, HeaderValue, Method};
use quick_xml::escape::escape;

use super::S3Client;
use super::listing::malformed;
use super::request::Request;
use crate::RemoteFailure;

const TRAILER: &str = "x-amz-checksum-crc32";
/// The chunk size of boto3.
const CHUNK_LEN: usize = 1 << 20;

impl S3Client {
    /// Starts a multipart upload whose parts have a CRC32, and returns its id.
    pub async fn create_crc32_upload(
        &self,
        key: &str,
        mut headers: HeaderMap,
    ) -> Result<String, RemoteFailure> {
        let algorithm = HeaderValue::from_static("CRC32");
        headers.insert("x-amz-checksum-algorithm", algorithm);
        self.create_upload(key, headers).await
    }

    /// Writes a part with its [`checksum_crc32`], and returns its ETag.
    pub async fn put_crc32_part(
        &self,
        key: &str,
        upload: &str,
        number: u32,
        body: &[Bytes],
        crc32: &str,
    ) -> Result<String, RemoteFailure> {
        let len: usize = body.iter().map(Bytes::len).sum();
        let mut headers = HeaderMap::new();
        headers.insert("x-amz-decoded-content-length", len.into());
        headers.insert(CONTENT_ENCODING, HeaderValue::from_static("aws-chunked"));
        headers.insert("x-amz-trailer", HeaderValue::from_static(TRAILER));
        let algorithm = HeaderValue::from_static("CRC32");
        headers.insert("x-amz-sdk-checksum-algorithm", algorithm);
        let request = Request::object(self, Method::PUT, key)
            .query("partNumber", number.to_string().as_str())
            .query("uploadId", upload)
            .headers(headers)
            .body_with_trailer(frame(body, crc32));
        let headers = request.finish().await?;
        let etag = headers.get(ETAG).and_then(|etag| etag.to_str().ok());
        Ok(etag.ok_or_else(|| malformed("ETag"))?.to_owned())
    }

    /// Completes an upload from the ETags and the CRC32s of parts 1, 2 and so on.
    pub async fn complete_crc32_upload(
        &self,
        key: &str,
        upload: &str,
        etags: &[String],
        crc32s: &[String],
    ) -> Result<(), RemoteFailure> {
        let mut body = String::from("<CompleteMultipartUpload>");
        for (number, (etag, crc32)) in (1..).zip(etags.iter().zip(crc32s)) {
            let etag = escape(etag.trim_matches('"'));
            body.push_str(&format!(
                "<Part><PartNumber>{number}</PartNumber><ETag>\"{etag}\"</ETag>\
                 <ChecksumCRC32>{crc32}</ChecksumCRC32></Part>"
            ));
        }
        body.push_str("</CompleteMultipartUpload>");
        let completed = self.complete(key, upload, body, HeaderMap::new());
        completed.await.map(drop)
    }
}

/// The `x-amz-checksum-crc32` of a body.
pub fn checksum_crc32(body: &[Bytes]) -> String {
    let mut digest = Digest::new(CrcAlgorithm::Crc32IsoHdlc);
    for piece in body {
        digest.update(piece);
    }
    STANDARD.encode((digest.finalize() as u32).to_be_bytes())
}

/// Frames a body without copying it. Only the last chunk is short, as S3 requires.
fn frame(body: &[Bytes], crc32: &str) -> Vec<Bytes> {
    let mut left: usize = body.iter().map(Bytes::len).sum();
    let (mut framed, mut room) = (Vec::new(), 0);
    for mut piece in body.iter().cloned() {
        while !piece.is_empty() {
            if room == 0 {
                room = left.min(CHUNK_LEN);
                left -= room;
                framed.push(format!("{room:x}\r\n").into());
            }
            let slice = piece.split_to(room.min(piece.len()));
            room -= slice.len();
            framed.push(slice);
            if room == 0 {
                framed.push(Bytes::from_static(b"\r\n"));
            }
        }
    }
    framed.push(format!("0\r\n{TRAILER}:{crc32}\r\n\r\n").into());
    framed
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chunks_span_pieces_and_the_checksum_follows_them() {
        let digits = [Bytes::from_static(b"1234"), Bytes::from_static(b"56789")];
        assert_eq!(checksum_crc32(&digits), "y/Q5Jg==");
        let full = "a".repeat(CHUNK_LEN - 1);
        let body = [Bytes::from(full.clone()), Bytes::from_static(b"bcd")];
        let expected = format!("100000\r\n{full}b\r\n2\r\ncd\r\n0\r\n{TRAILER}:x\r\n\r\n");
        assert!(frame(&body, "x").concat() == expected.as_bytes());
    }
}
