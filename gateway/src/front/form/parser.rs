//! Parses a `multipart/form-data` body in bounded memory: a few small fields, then one file.
//!
//! multer buffers as much as its source yields without waiting. It therefore reads from a channel
//! that gets one piece of the body each time that multer cannot continue.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::pin::pin;
use std::task::Poll;

use bytes::Bytes;
use futures::StreamExt;
use futures::channel::mpsc;
use futures::stream::BoxStream;
use multer::{Field, Multipart};
use s3s::{S3Error, S3ErrorCode, S3Result};

use crate::front::s3::errors;

/// The most bytes before the file, as in S3. The same limit applies after it.
pub(super) const FIELDS_LEN_MAX: usize = 20 << 10;

/// The longest boundary (RFC 2046).
const BOUNDARY_LEN_MAX: usize = 70;

/// The fields before the file, by lower-case name.
pub(crate) type Fields = BTreeMap<String, String>;

/// A form that has been read up to the content of its file.
pub(crate) struct Form {
    pub(crate) fields: Fields,
    /// The name of the file, without folders.
    pub(crate) filename: String,
    pub(crate) file: File,
}

/// The unread file of a form.
pub(crate) struct File {
    /// `None` once the file has ended.
    field: Option<Field<'static>>,
    multipart: Multipart<'static>,
    feeder: Feeder,
}

/// Passes the body to multer on demand.
struct Feeder {
    body: BoxStream<'static, S3Result<Bytes>>,
    /// Received, but not yet passed on.
    rest: Bytes,
    sender: mpsc::Sender<Result<Bytes, Infallible>>,
    /// How many more bytes multer may have; `None` while it reads the file.
    allowance: Option<usize>,
}

impl Form {
    /// Reads the fields of a form.
    ///
    /// # Errors
    /// 400 when the form is malformed, has no file, repeats a field or has too many fields.
    pub(crate) async fn read(
        content_type: &str,
        body: BoxStream<'static, S3Result<Bytes>>,
    ) -> S3Result<Self> {
        let boundary = multer::parse_boundary(content_type).ok();
        let boundary = boundary.filter(|text| (1..=BOUNDARY_LEN_MAX).contains(&text.len()));
        let boundary = boundary.ok_or_else(|| malformed("Content-Type has no valid boundary"))?;
        let (sender, receiver) = mpsc::channel(0);
        let mut multipart = Multipart::new(receiver, boundary);
        let mut feeder = Feeder {
            body,
            rest: Bytes::new(),
            sender,
            allowance: Some(FIELDS_LEN_MAX),
        };
        let mut fields = Fields::new();
        while let Some(field) = feeder.drive(multipart.next_field()).await? {
            let name = field.name().ok_or_else(|| malformed("a field has no name"));
            let name = name?.to_ascii_lowercase();
            if name == "file" {
                // Some browsers send the whole path.
                let path = field.file_name().unwrap_or_default();
                let filename = path.rsplit(['/', '\\']).next().unwrap_or(path).to_owned();
                feeder.allowance = None;
                let file = File {
                    field: Some(field),
                    multipart,
                    feeder,
                };
                return Ok(Self {
                    fields,
                    filename,
                    file,
                });
            }
            let invalid =
                |what| errors::invalid_argument(format!("The form field {name:?} {what}"));
            let value = String::from_utf8(feeder.drive(field.bytes()).await?.into());
            let value = value.map_err(|_| invalid("is not valid UTF-8"))?;
            if fields.insert(name.clone(), value).is_some() {
                return Err(invalid("appears more than once"));
            }
        }
        let text = "POST requires exactly one file upload per request, in the field named file";
        Err(errors::invalid_argument(text))
    }
}

impl File {
    /// The next piece of the file; `None` once the file and the rest of the form have ended.
    ///
    /// # Errors
    /// When the body is interrupted or malformed.
    pub(crate) async fn next(&mut self) -> S3Result<Option<Bytes>> {
        let Some(field) = &mut self.field else {
            return Ok(None);
        };
        if let Some(piece) = self.feeder.drive(field.chunk()).await? {
            return Ok(Some(piece));
        }
        self.field = None;
        // Later fields are ignored, as in S3, but only a complete form proves a complete file.
        self.feeder.allowance = Some(FIELDS_LEN_MAX);
        while let Some(field) = self.feeder.drive(self.multipart.next_field()).await? {
            self.feeder.drive(field.bytes()).await?;
        }
        // Reading the end of the body keeps the connection reusable.
        while self.feeder.take().await?.is_some() {}
        Ok(None)
    }
}

impl Feeder {
    /// Runs one step of multer, feeding it whenever it waits.
    async fn drive<T>(&mut self, step: impl Future<Output = multer::Result<T>>) -> S3Result<T> {
        let mut step = pin!(step);
        loop {
            if let Poll::Ready(result) = futures::poll!(&mut step) {
                return result.map_err(|_| malformed("a boundary or a field header is invalid"));
            }
            // The channel has room, because multer empties it before it waits.
            let piece = self.take().await?;
            if piece.is_none_or(|piece| self.sender.try_send(Ok(piece)).is_err()) {
                return Err(malformed("it ends before its closing boundary"));
            }
        }
    }

    /// The next piece of the body, within the allowance.
    async fn take(&mut self) -> S3Result<Option<Bytes>> {
        while self.rest.is_empty() {
            match self.body.next().await {
                Some(piece) => self.rest = piece?,
                None => return Ok(None),
            }
        }
        let len = match &mut self.allowance {
            None => self.rest.len(),
            Some(0) => {
                let text = format!("The form fields exceed the maximum of {FIELDS_LEN_MAX} bytes");
                return Err(errors::error(
                    S3ErrorCode::MaxPostPreDataLengthExceededError,
                    text,
                ));
            }
            Some(allowance) => {
                let len = self.rest.len().min(*allowance);
                *allowance -= len;
                len
            }
        };
        Ok(Some(self.rest.split_to(len)))
    }
}

fn malformed(cause: &str) -> S3Error {
    let text = format!("The body of the POST request is not valid multipart/form-data: {cause}");
    errors::error(S3ErrorCode::MalformedPOSTRequest, text)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use futures::stream;
    use proptest::prelude::*;

    use super::*;

    const TYPE: &str = "multipart/form-data; boundary=b";
    const KEY: &str = "--b\r\nContent-Disposition: form-data; name=\"Key\"\r\n\r\nk\r\n";
    const FILE: &str =
        "--b\r\nContent-Disposition: form-data; name=\"file\"; filename=\"a/b.txt\"\r\n\r\n";

    fn parse(body: &[u8], piece_len: usize) -> S3Result<(Fields, String, Vec<u8>)> {
        let pieces = body.chunks(piece_len).map(Bytes::copy_from_slice);
        let body = stream::iter(pieces.map(Ok).collect::<Vec<_>>()).boxed();
        futures::executor::block_on(async {
            let mut form = Form::read(TYPE, body).await?;
            let mut content = Vec::new();
            while let Some(piece) = form.file.next().await? {
                content.extend(piece);
            }
            Ok((form.fields, form.filename, content))
        })
    }

    proptest! {
        #[test]
        fn the_result_does_not_depend_on_how_the_body_arrives(
            content in "[\r\n\\-a]{0,200}",
            piece_len in 1..300usize,
        ) {
            let body = format!("{KEY}{FILE}{content}\r\n{KEY}--b--\r\n");
            let (fields, filename, file) = parse(body.as_bytes(), piece_len).unwrap();
            prop_assert_eq!(fields, Fields::from([("key".to_owned(), "k".to_owned())]));
            prop_assert_eq!(filename, "b.txt");
            prop_assert_eq!(file, content.as_bytes());
        }
    }

    #[test]
    fn a_truncated_form_is_refused() {
        let body = format!("{KEY}{FILE}content\r\n--b--");
        parse(body.as_bytes(), 7).unwrap();
        for len in 0..body.len() {
            let error = parse(&body.as_bytes()[..len], 7).unwrap_err();
            assert_eq!(error.code(), &S3ErrorCode::MalformedPOSTRequest, "{len}");
        }
    }

    #[test]
    fn a_repeated_field_or_a_missing_file_is_named() {
        for (body, expected) in [
            (format!("{KEY}{KEY}{FILE}\r\n--b--"), "\"key\" appears more"),
            (format!("{KEY}--b--"), "the field named file"),
        ] {
            let error = parse(body.as_bytes(), 64).unwrap_err();
            assert!(error.message().unwrap().contains(expected), "{error}");
        }
    }

    /// `start`, followed by pieces of 1 KiB that are always ready, and a count of those taken.
    fn endless(start: &str) -> (BoxStream<'static, S3Result<Bytes>>, Arc<AtomicUsize>) {
        let taken = Arc::new(AtomicUsize::new(0));
        let count = Arc::clone(&taken);
        let filler = stream::repeat_with(move || {
            count.fetch_add(1, Ordering::Relaxed);
            Ok(Bytes::from_static(&[b' '; 1024]))
        });
        let start = stream::iter([Ok(Bytes::from(start.to_owned()))]);
        (start.chain(filler).boxed(), taken)
    }

    #[tokio::test(start_paused = true)]
    async fn nothing_before_the_file_is_read_without_limit() {
        let value = KEY.trim_end();
        for start in ["", "--b", "--b\r\nContent-Disposition: ", value] {
            let (body, taken) = endless(start);
            let error = Form::read(TYPE, body).await.err().unwrap();
            assert_eq!(
                error.code(),
                &S3ErrorCode::MaxPostPreDataLengthExceededError
            );
            assert!(taken.load(Ordering::Relaxed) <= 21);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_file_is_read_no_faster_than_it_is_consumed() {
        let (body, taken) = endless(&format!("{KEY}{FILE}"));
        let mut form = Form::read(TYPE, body).await.unwrap();
        for pieces in 1..=100 {
            assert_eq!(form.file.next().await.unwrap().unwrap().len(), 1024);
            assert_eq!(taken.load(Ordering::Relaxed), pieces);
        }
    }
}
