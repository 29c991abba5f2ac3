//! A tier: a place for objects whose names Enfilade chooses.

mod archive;
mod cloud;
mod expiry;
mod folder;
mod marker;
mod probe;
mod provider;
mod verify;

use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{StreamExt as _, TryStreamExt as _, future};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{
    GetOptions, GetResultPayload, ObjectMeta, ObjectStore, ObjectStoreExt as _, PutOptions,
    PutPayload,
};
use parking_lot::Mutex;

pub use self::archive::Access;
use self::archive::RESTORED;
use self::expiry::Expiries;
pub use self::expiry::Expiry;
use self::folder::Folder;
pub use self::marker::{MARKER, Marker, PROGRESS};
use self::provider::{Addition, Headers, Provider};
pub use self::verify::{Seal, Stored};
use crate::endpoint::key_prefix;
use crate::error::{find_cause, printable, root_cause};
use crate::transport::{Transport, collect, exactly};
use crate::{
    ByteStream, Checksum, Credentials, Endpoint, Location, Meter, Options, RemoteError,
    RemoteFailure,
};

const MARKER_MAX: usize = 4096;
/// The number of listed objects that one call returns.
const BATCH: usize = 1000;

/// An object on a tier.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Listed {
    /// The name, relative to the tier's root.
    pub name: String,
    /// The length in bytes.
    pub len: u64,
    /// The time of the write by the tier's clock, in milliseconds since the Unix epoch.
    pub modified_ms: u64,
}

/// The client of one tier. Every call has a deadline and a bounded number of retries.
/// Clones share the connections.
#[derive(Clone)]
pub struct TierStore {
    store: Arc<dyn ObjectStore>,
    location: Arc<str>,
    /// Empty, or with a trailing slash.
    prefix: Arc<str>,
    folder: Option<Folder>,
    expected: Option<u64>,
    expiries: Arc<Mutex<Expiries>>,
    provider: Arc<Provider>,
    options: Arc<Options>,
    /// Whether the class of its data is offline.
    archives: bool,
    meter: Meter,
}

impl fmt::Debug for TierStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.location)
    }
}

impl TierStore {
    /// Creates the client, without a request.
    pub fn open(endpoint: &Endpoint, credentials: &Credentials) -> Result<Self, RemoteError> {
        Self::open_with(endpoint, credentials, &Options::default(), Meter::default())
    }

    /// Like [`Self::open`], with options and a meter.
    pub fn open_with(
        endpoint: &Endpoint,
        credentials: &Credentials,
        options: &Options,
        meter: Meter,
    ) -> Result<Self, RemoteError> {
        endpoint.validate()?;
        let transport = || Transport::new(endpoint, options, meter.clone());
        let rejected = |text: &str| RemoteError::Rejected(text.to_owned());
        let mut folder = None;
        let ((store, provider), prefix) = match &endpoint.location {
            Location::S3 { bucket, prefix } => (
                cloud::s3((endpoint, options), bucket, credentials, transport()?)?,
                &**prefix,
            ),
            Location::Gcs { bucket, prefix } => (
                cloud::gcs(endpoint, bucket, credentials, transport()?)?,
                &**prefix,
            ),
            Location::Azure { container, prefix } => (
                cloud::azure(endpoint, container, credentials, transport()?)?,
                &**prefix,
            ),
            Location::Folder(_) if *credentials != Credentials::None => {
                return Err(rejected("a folder takes no credentials"));
            }
            Location::Folder(root) => {
                folder = Some(Folder::new(root));
                let store: Arc<dyn ObjectStore> = Arc::new(LocalFileSystem::new().with_fsync(true));
                let root = root.to_str().and_then(|root| root.strip_prefix('/'));
                let root = root.ok_or_else(|| rejected("a folder needs an absolute path"))?;
                ((store, Provider::Folder), root.trim_end_matches('/'))
            }
            Location::Webhook(_) => {
                return Err(rejected(
                    "a tier needs an s3://, gs:// or az:// URL, or a folder; give a server's \
                     address with --endpoint",
                ));
            }
        };
        Ok(Self {
            store,
            location: endpoint.location.to_string().into(),
            prefix: key_prefix(prefix).into(),
            folder,
            expected: None,
            expiries: Arc::default(),
            provider: Arc::new(provider),
            options: Arc::new(options.clone()),
            archives: options.is_offline(&endpoint.location),
            meter,
        })
    }

    /// Makes the tier unavailable, instead of empty, unless its marker has this identity.
    ///
    /// The marker is checked before any call reports a missing object and at the end of a listing.
    /// A folder, which can be unmounted at any time, is also checked around each change, and before
    /// [`Self::get`].
    #[must_use]
    pub fn expecting(mut self, tier: u64) -> Self {
        self.expected = Some(tier);
        self
    }

    /// Makes its downloads pass those of other clones under a bandwidth limit.
    #[must_use]
    pub fn urgent(mut self) -> Self {
        self.meter.is_urgent = true;
        self
    }

    /// Writes an object atomically, in one request. It is durable when the call returns, but has
    /// not been verified; see [`Self::write`].
    pub async fn put(&self, name: &str, chunks: Vec<Bytes>) -> Result<(), RemoteError> {
        let sum = self.sum(&chunks).await;
        let put = self.put_as(name, chunks, sum.as_ref(), None);
        put.await.map_err(|it| it.error)
    }

    /// Sends a PUT, or the operation that the options make of it.
    async fn send(
        &self,
        (operation, name): (&str, &str),
        chunks: Vec<Bytes>,
        options: PutOptions,
    ) -> Result<(), RemoteFailure> {
        let put = async {
            let (store, path) = (Arc::clone(&self.store), self.path(name)?);
            let payload: PutPayload = chunks.into_iter().filter(|c| !c.is_empty()).collect();
            self.meter.admit(payload.content_length()).await;
            self.check_mount().await?;
            let put = async move { store.put_opts(&path, payload, options).await };
            match self.call_detailed(put).await {
                Ok(written) => {
                    self.note_expiry(name, &Headers::of(written.extensions));
                    Ok(self.check_mount().await?)
                }
                // The bucket is missing, not the object.
                Err(error) if error.is_not_found() => {
                    Err(RemoteError::Unavailable(error.to_string()).into())
                }
                Err(error) => Err(error),
            }
        };
        (put.await).map_err(|error| error.context(self.subject(operation, name)))
    }

    /// Reads an object, or exactly `range` of it; a shorter object is [`RemoteError::Changed`].
    /// The bytes are not verified.
    pub async fn get(
        &self,
        name: &str,
        range: Option<Range<u64>>,
    ) -> Result<ByteStream, RemoteError> {
        let read = async {
            self.check_mount().await?;
            self.read(name, range).await
        };
        let body = self.finish("read", name, read.await).await?;
        let subject = self.subject("read", name);
        Ok(body.map_err(move |error| error.context(&subject)).boxed())
    }

    /// Reads a whole object; one of more than `max` bytes is [`RemoteError::Changed`].
    pub async fn get_bytes(&self, name: &str, max: usize) -> Result<Bytes, RemoteError> {
        let read = async { collect(self.read(name, None).await?, max).await };
        self.finish("read", name, read.await).await
    }

    /// Returns the length and time of an object.
    pub async fn head(&self, name: &str) -> Result<Listed, RemoteError> {
        let found = self.stat(name).await.map(|(listed, _)| listed);
        self.finish("find", name, found).await
    }

    /// Deletes an object durably; a missing one is no error.
    pub async fn delete(&self, name: &str) -> Result<(), RemoteError> {
        self.remove(name).await.map_err(|it| it.error)
    }

    async fn remove(&self, name: &str) -> Result<(), RemoteFailure> {
        let delete = async {
            self.path(name)?;
            if let Some(folder) = &self.folder {
                self.check_marker().await?;
                folder.delete(name).await?;
                return Ok(self.check_marker().await?);
            }
            match self.delete_object(name).await {
                Err(error) if error.is_not_found() => Ok(self.check_marker().await?),
                result => result,
            }
        };
        (delete.await).map_err(|error| error.context(self.subject("delete", name)))
    }

    async fn delete_object(&self, name: &str) -> Result<(), RemoteFailure> {
        let (store, path) = (Arc::clone(&self.store), self.path(name)?);
        if !matches!(*self.provider, Provider::Azure { .. }) {
            return self
                .call_detailed(async move { store.delete(&path).await })
                .await;
        }
        // object_store would send a batch, which hides the error code and needs more permissions.
        let delete = Addition::new(&self.provider, Vec::new()).operation(http::Method::DELETE, "");
        let (empty, options) = (PutPayload::new(), archive::options(delete));
        let delete = async move { store.put_opts(&path, empty, options).await.map(drop) };
        self.call_detailed(delete).await
    }

    /// Lists the objects below the folder `prefix` whose names sort after `after`. The order is
    /// unspecified. The listing is complete only if it ends without an error.
    pub fn list(
        &self,
        prefix: &str,
        after: Option<&str>,
    ) -> BoxStream<'static, Result<Listed, RemoteError>> {
        let subject = self.subject("list", prefix);
        let (tier, after) = (self.clone(), after.map(str::to_owned));
        let folder = Path::parse(format!("{}{prefix}", self.prefix));
        let start = async move {
            let folder = folder.map_err(|error| RemoteError::Rejected(root_cause(&error)))?;
            tier.check_mount().await?;
            let offset = after.as_deref().and_then(|after| tier.path(after).ok());
            let store = Arc::clone(&tier.store);
            let open = async move {
                Ok(match offset {
                    Some(offset) => store.list_with_offset(Some(&folder), &offset),
                    None => store.list(Some(&folder)),
                })
            };
            let objects = tier.call(open).await?;
            // Azurite ignores the offset, and Azure includes it.
            let wanted = move |listed: &Listed| after.as_ref().is_none_or(|a| listed.name > *a);
            let all = tier.batches(objects);
            Ok::<_, RemoteError>(all.try_filter(move |listed| future::ready(wanted(listed))))
        };
        let all = stream::once(start).try_flatten();
        all.map_err(move |error: RemoteError| match error {
            RemoteError::NotFound(text) => RemoteError::Unavailable(text).context(&subject),
            error => error.context(&subject),
        })
        .boxed()
    }

    fn batches(
        self,
        objects: BoxStream<'static, object_store::Result<ObjectMeta>>,
    ) -> BoxStream<'static, Result<Listed, RemoteError>> {
        let state = (self, objects.ready_chunks(BATCH));
        let batches = stream::try_unfold(state, |(tier, mut objects)| async move {
            let next = async move {
                let batch = objects.next().await.unwrap_or_default();
                let batch: object_store::Result<Vec<_>> = batch.into_iter().collect();
                Ok((batch?, objects))
            };
            let (batch, objects) = tier.call(next).await?;
            if batch.is_empty() {
                return tier.check_marker().await.map(|()| None);
            }
            let batch: Vec<_> = batch.iter().filter_map(|meta| tier.listed(meta)).collect();
            Ok(Some((stream::iter(batch).map(Ok), (tier, objects))))
        });
        batches.try_flatten().boxed()
    }

    /// Reads the marker, whatever its identity.
    pub async fn marker(&self) -> Result<Option<Marker>, RemoteError> {
        let marker = self.read_marker().await;
        marker.map_err(|error| error.context(format_args!("cannot read {}", self.location)))
    }

    /// Writes the marker and reads it back. A missing folder is created.
    pub async fn set_marker(&self, marker: &Marker) -> Result<(), RemoteError> {
        let mut unchecked = self.clone();
        unchecked.expected = None;
        unchecked.put(MARKER, vec![marker.encode().into()]).await?;
        match self.marker().await? {
            Some(stored) if stored == *marker => Ok(()),
            _ => Err(RemoteError::Changed(format!(
                "cannot write the marker of {}: it reads back differently",
                self.location
            ))),
        }
    }

    /// Returns the marker, or [`RemoteError::Unavailable`] if it is not the expected one.
    pub async fn expected_marker(&self) -> Result<Marker, RemoteError> {
        let marker = self.identify().await;
        marker.map_err(|error| error.context(format_args!("cannot use {}", self.location)))
    }

    async fn read_marker(&self) -> Result<Option<Marker>, RemoteError> {
        let read = async { collect(self.read(MARKER, None).await?, MARKER_MAX).await };
        match read.await {
            Ok(json) => Marker::decode(&json)
                .map(Some)
                .map_err(RemoteError::Unavailable),
            Err(RemoteError::NotFound(_)) => Ok(None),
            Err(RemoteError::Changed(text) | RemoteError::Archived(text)) => {
                Err(RemoteError::Unavailable(text).context(MARKER))
            }
            Err(error) => Err(error),
        }
    }

    async fn identify(&self) -> Result<Marker, RemoteError> {
        let cause = match self.read_marker().await? {
            Some(marker) if self.expected.is_none_or(|tier| tier == marker.tier) => {
                return Ok(marker);
            }
            Some(_) => "belongs to another tier",
            None => "is missing",
        };
        let next = match self.folder {
            Some(_) => "check that the folder is mounted on every gateway",
            None => "check the bucket and the endpoint",
        };
        Err(RemoteError::Unavailable(format!(
            "the marker {MARKER} {cause}; {next}"
        )))
    }

    async fn check_marker(&self) -> Result<(), RemoteError> {
        match self.expected {
            Some(_) => self.identify().await.map(drop),
            None => Ok(()),
        }
    }

    async fn check_mount(&self) -> Result<(), RemoteError> {
        match self.folder {
            Some(_) => self.check_marker().await,
            None => Ok(()),
        }
    }

    async fn stat(&self, name: &str) -> Result<(Listed, Headers), RemoteError> {
        let (store, path) = (Arc::clone(&self.store), self.path(name)?);
        let mut options = GetOptions::new().with_head(true);
        if self.options.checksum == Some(Checksum::Crc64Nvme) {
            let mode = vec![("x-amz-checksum-mode", "ENABLED".to_owned())];
            options.extensions = Addition::new(&self.provider, mode).into_extensions();
        }
        let head = async move {
            let found = store.get_opts(&path, options).await?;
            Ok((found.meta, found.extensions))
        };
        let (meta, response) = self.call(head).await?;
        let listed = self.listed(&meta);
        let listed = listed.ok_or_else(|| RemoteError::Rejected("the name is empty".to_owned()))?;
        let headers = Headers::of(response);
        self.note_expiry(name, &headers);
        Ok((listed, headers))
    }

    async fn read(&self, name: &str, range: Option<Range<u64>>) -> Result<ByteStream, RemoteError> {
        match self.read_object(name, range.clone()).await {
            Err(error @ RemoteError::Archived(_)) if self.restores_by_copy() => {
                match self.read_object(&format!("{RESTORED}{name}"), range).await {
                    Err(RemoteError::NotFound(_)) => Err(error),
                    result => result,
                }
            }
            result => result,
        }
    }

    async fn read_object(
        &self,
        name: &str,
        range: Option<Range<u64>>,
    ) -> Result<ByteStream, RemoteError> {
        if range.as_ref().is_some_and(Range::is_empty) {
            return self.stat(name).await.map(|_| stream::empty().boxed());
        }
        let (store, path) = (Arc::clone(&self.store), self.path(name)?);
        // A file is opened whole, so that a range beyond its end gives the error below.
        let options = GetOptions {
            range: range
                .clone()
                .filter(|_| self.folder.is_none())
                .map(Into::into),
            ..GetOptions::default()
        };
        let found = self
            .call(async move { store.get_opts(&path, options).await })
            .await?;
        self.note_expiry(name, &Headers::of(found.extensions));
        let len = found.meta.size;
        let range = range.unwrap_or(0..len);
        if range.end > len {
            let text = format!(
                "it has {len} bytes, but at least {} are expected",
                range.end
            );
            return Err(RemoteError::Changed(text));
        }
        let body = match (found.payload, &self.folder) {
            (GetResultPayload::File(file, _), Some(folder)) => folder.read(file, range.clone()),
            (GetResultPayload::Stream(body), _) => body
                .map_err(|error| RemoteError::Unavailable(classify(&error).to_string()))
                .boxed(),
            (GetResultPayload::File(..), None) => stream::empty().boxed(),
        };
        Ok(self
            .meter
            .limit(exactly(body, &range), range.end - range.start))
    }

    async fn call<T: Send + 'static>(
        &self,
        call: impl Future<Output = object_store::Result<T>> + Send + 'static,
    ) -> Result<T, RemoteError> {
        self.call_detailed(call).await.map_err(|it| it.error)
    }

    async fn call_detailed<T: Send + 'static>(
        &self,
        call: impl Future<Output = object_store::Result<T>> + Send + 'static,
    ) -> Result<T, RemoteFailure> {
        let result = match &self.folder {
            Some(folder) => folder.call(call).await?,
            None => call.await,
        };
        result.map_err(|error| classify(&error))
    }

    /// Confirms that a missing object is missing from this tier, and names it in an error.
    async fn finish<T>(
        &self,
        operation: &str,
        name: &str,
        result: Result<T, RemoteError>,
    ) -> Result<T, RemoteError> {
        let error = match result {
            Ok(value) => return Ok(value),
            Err(missing @ RemoteError::NotFound(_)) => {
                self.check_marker().await.err().unwrap_or(missing)
            }
            Err(error) => error,
        };
        Err(error.context(self.subject(operation, name)))
    }

    fn subject(&self, operation: &str, name: &str) -> String {
        format!("cannot {operation} {}/{}", self.location, printable(name))
    }

    /// Refuses names that could leave the tier's root; manifests are not trusted.
    fn path(&self, name: &str) -> Result<Path, RemoteError> {
        let plain = !name.is_empty() && !name.starts_with('/') && !name.ends_with('/');
        let path = Path::parse(format!("{}{name}", self.prefix)).ok();
        let path = path.filter(|_| plain);
        path.ok_or_else(|| RemoteError::Rejected("the name is invalid".to_owned()))
    }

    fn listed(&self, meta: &ObjectMeta) -> Option<Listed> {
        let name = meta.location.as_ref().strip_prefix(&*self.prefix)?;
        Some(Listed {
            name: name.to_owned(),
            len: meta.size,
            modified_ms: u64::try_from(meta.last_modified.timestamp_millis()).unwrap_or(0),
        })
    }
}

fn classify(error: &object_store::Error) -> RemoteFailure {
    use object_store::Error;
    if let Some(ours) = find_cause::<RemoteFailure>(error) {
        return ours.clone();
    }
    if let Some(ours) = find_cause::<RemoteError>(error) {
        return ours.clone().into();
    }
    let cause = root_cause(error);
    let status = cause.strip_prefix("Server returned non-2xx status code: ");
    let text = status.unwrap_or(&cause).trim_end_matches(':').to_owned();
    RemoteFailure::from(match error {
        Error::NotFound { .. } => RemoteError::NotFound(text),
        Error::PermissionDenied { .. } | Error::Unauthenticated { .. } => RemoteError::Denied(text),
        _ => RemoteError::Unavailable(text),
    })
}
