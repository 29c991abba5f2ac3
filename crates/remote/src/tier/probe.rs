//! Tests whether a place is fit for a tier, and what its provider checks.

use bytes::Bytes;
use futures::{TryStreamExt as _, future};
use http::StatusCode;

use super::TierStore;
use super::provider::Provider;
use super::verify::{Sum, WRONG_CHECKSUM, is_retained};
use crate::transport::collect;
use crate::{Checksum, RemoteError};

impl TierStore {
    /// Writes, reads, lists and deletes a small object whose name holds `nonce`.
    pub async fn probe(&self, nonce: u128) -> Result<(), RemoteError> {
        let name = format!("probes/{nonce:032x}");
        let content = Bytes::from(name.repeat(8));
        let wrong = |cause: &str| {
            let text = format!("{} is unfit for a tier: {cause}", self.location);
            Err(RemoteError::Rejected(text))
        };
        self.put(&name, vec![content.clone()]).await?;
        let read = async {
            let whole = self.get_bytes(&name, content.len()).await?;
            let part = collect(self.get(&name, Some(7..70)).await?, content.len()).await?;
            if whole != content || part != content[7..70] {
                return wrong("it returned other bytes than were written");
            }
            let listed = self.list("probes", None);
            match listed
                .try_any(|listed| future::ready(listed.name == name))
                .await?
            {
                true => Ok(()),
                false => wrong("it does not list a new object"),
            }
        };
        let read = read.await;
        let deleted = self.remove(&name).await;
        if deleted.as_ref().is_err_and(is_retained) {
            return read;
        }
        read?;
        deleted.map_err(|it| it.error)?;
        match self.head(&name).await {
            Err(RemoteError::NotFound(_)) => Ok(()),
            Ok(_) => wrong("it still has an object that was deleted"),
            Err(error) => Err(error),
        }
    }

    /// Finds the cheapest checksum for which the provider refuses a wrong value and accepts the
    /// right one.
    pub async fn probe_checksum(&self, nonce: u128) -> Result<Option<Checksum>, RemoteError> {
        let candidates: &[Checksum] = match *self.provider {
            Provider::S3 { .. } => &[Checksum::Crc64Nvme, Checksum::Md5],
            Provider::Azure { .. } => &[Checksum::Md5],
            Provider::Google => &[Checksum::Crc32c],
            Provider::Folder => &[],
        };
        for &checksum in candidates {
            let name = format!("probes/{nonce:032x}-{}", checksum.name());
            let found = self.enforces(checksum, &name).await;
            let deleted = self.remove_probe(&name).await;
            if found.and_then(|found| deleted.map(|()| found))? {
                return Ok(Some(checksum));
            }
        }
        Ok(None)
    }

    async fn enforces(&self, checksum: Checksum, name: &str) -> Result<bool, RemoteError> {
        let (content, other) = ([Bytes::from(name.repeat(8))], [Bytes::from(name.repeat(9))]);
        let accepts = async |sum: Sum| {
            match self.put_as(name, content.to_vec(), Some(&sum), None).await {
                // A bucket's policy may refuse a checksum too, and a store may not implement it.
                Err(error)
                    if error.has_status(WRONG_CHECKSUM)
                        || error.has_status(StatusCode::NOT_IMPLEMENTED)
                        || matches!(error.error, RemoteError::Denied(_)) =>
                {
                    Ok(false)
                }
                result => result.map(|()| true).map_err(|it| it.error),
            }
        };
        Ok(!accepts(Sum::of(checksum, &other).await).await?
            && matches!(self.stat(name).await, Err(RemoteError::NotFound(_)))
            && accepts(Sum::of(checksum, &content).await).await?)
    }

    /// Writes and deletes a small object in the tier's storage class.
    pub async fn probe_class(&self, nonce: u128) -> Result<(), RemoteError> {
        let Some(class) = &self.options.storage_class else {
            return Ok(());
        };
        let name = format!("probes/{nonce:032x}-class");
        let written = async {
            let content = Bytes::from(name.repeat(8));
            self.write_data(&name, content.clone()).await?;
            self.check_class(&name, content.len() as u64).await
        };
        let written = written.await;
        let deleted = self.remove_probe(&name).await;
        let written = written.map_err(|error| error.context(format_args!("class {class}")));
        written.and(deleted)
    }

    async fn remove_probe(&self, name: &str) -> Result<(), RemoteError> {
        match self.remove(name).await {
            Err(error) if is_retained(&error) => Ok(()),
            result => result.map_err(|it| it.error),
        }
    }
}
