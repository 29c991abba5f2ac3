//! Moves objects into an offline class, and restores them for a time.
//!
//! Azure has no temporary restore, and changing a blob's class would end its minimum storage
//! period. There, a restore is a copy below [`RESTORED`], which reads fall back to.

use bytes::Bytes;
use futures::TryStreamExt as _;
use http::Method;
use object_store::PutOptions;
use percent_encoding::utf8_percent_encode;

use super::TierStore;
use super::provider::{Addition, Headers, Provider};
use super::verify::{Seal, Sum};
use crate::s3::PATH;
use crate::{Checksum, RemoteError, RestoreSpeed};

/// The folder of the copies that Azure has restored.
pub(super) const RESTORED: &str = "restored/";

const DAY_MS: u64 = 86_400_000;

/// Whether an object can be read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    /// It can be read now.
    Online,
    /// It is archived.
    Offline,
    /// It is archived, and the provider is restoring it.
    Restoring,
}

/// Whether an object is in an offline class, even if it has been restored.
pub(super) fn is_archived(headers: &Headers) -> bool {
    let class = headers.get("x-amz-storage-class");
    matches!(class, Some("GLACIER" | "DEEP_ARCHIVE"))
        || headers.get("x-amz-archive-status").is_some()
        || headers.get("x-ms-access-tier") == Some("Archive")
}

impl TierStore {
    /// Whether new data goes to an offline class.
    pub const fn archives(&self) -> bool {
        self.archives
    }

    pub(super) fn restores_by_copy(&self) -> bool {
        matches!(*self.provider, Provider::Azure { .. })
    }

    pub(super) async fn access(
        &self,
        name: &str,
        headers: &Headers,
    ) -> Result<Access, RemoteError> {
        Ok(match headers.get("x-amz-restore") {
            _ if !is_archived(headers) => Access::Online,
            Some(state) if state.contains("ongoing-request=\"false\"") => Access::Online,
            Some(_) => Access::Restoring,
            None if headers.get("x-ms-archive-status").is_some() => Access::Restoring,
            None if self.restores_by_copy() => {
                match self.stat(&format!("{RESTORED}{name}")).await {
                    Ok((_, copy)) if copy.get("x-ms-copy-status") == Some("failed") => {
                        Access::Offline
                    }
                    Ok((_, copy)) if is_archived(&copy) => Access::Restoring,
                    Ok((_, copy)) if copy.get("x-ms-copy-status") == Some("pending") => {
                        Access::Restoring
                    }
                    Ok(_) => Access::Online,
                    Err(RemoteError::NotFound(_)) => Access::Offline,
                    Err(error) => return Err(error),
                }
            }
            None => Access::Offline,
        })
    }

    /// Starts the restore of an object if it is offline, and returns its state before the call.
    pub async fn restore(&self, name: &str) -> Result<Access, RemoteError> {
        let found = async {
            let (_, headers) = self.stat(name).await?;
            Ok((self.access(name, &headers).await?, headers))
        };
        let (access, headers) = self.finish("restore", name, found.await).await?;
        if access != Access::Offline {
            return Ok(access);
        }
        let started = match &*self.provider {
            Provider::Azure {
                container,
                signature,
                ..
            } => {
                let source = format!("{container}/{}{signature}", self.encoded(name));
                self.copy_online(name, source).await
            }
            _ => self.post_restore(name, &headers).await,
        };
        match started {
            // Another gateway was first.
            Ok(()) | Err(RemoteError::Archived(_)) => Ok(access),
            Err(error) => Err(error),
        }
    }

    async fn post_restore(&self, name: &str, headers: &Headers) -> Result<(), RemoteError> {
        // Intelligent-Tiering moves the object back, and refuses a duration.
        let days = match headers.get("x-amz-archive-status") {
            Some(_) => String::new(),
            None => format!("<Days>{}</Days>", self.options.restored_days()),
        };
        let speed = match self.options.restore_speed {
            RestoreSpeed::Bulk => "Bulk",
            RestoreSpeed::Standard => "Standard",
            RestoreSpeed::Expedited => "Expedited",
        };
        let body = vec![Bytes::from(format!(
            "<RestoreRequest xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\">{days}\
             <GlacierJobParameters><Tier>{speed}</Tier></GlacierJobParameters></RestoreRequest>"
        ))];
        let headers = vec![
            Sum::of(Checksum::Md5, &body).await.header(),
            ("content-type", "application/xml".to_owned()),
        ];
        let post = Addition::new(&self.provider, headers).operation(Method::POST, "restore");
        let sent = self.send(("restore", name), body, options(post));
        sent.await.map_err(|it| it.error)
    }

    async fn copy_online(&self, name: &str, source: String) -> Result<(), RemoteError> {
        let priority = match self.options.restore_speed {
            RestoreSpeed::Expedited => "High",
            RestoreSpeed::Bulk | RestoreSpeed::Standard => "Standard",
        };
        let headers = vec![
            ("x-ms-copy-source", source),
            ("x-ms-access-tier", "Hot".to_owned()),
            ("x-ms-rehydrate-priority", priority.to_owned()),
        ];
        let copy = Addition::new(&self.provider, headers).operation(Method::PUT, "");
        let target = format!("{RESTORED}{name}");
        let sent = self.send(("write", &target), Vec::new(), options(copy));
        sent.await.map_err(|it| it.error)
    }

    /// Deletes the restored copies that have had their time, where the provider does not. A restore
    /// gets one day to finish.
    pub async fn expire_restored(&self, now_ms: u64) -> Result<(), RemoteError> {
        if !self.restores_by_copy() {
            return Ok(());
        }
        let life_ms = u64::from(self.options.restored_days() + 1) * DAY_MS;
        let all = self.list(RESTORED, None);
        all.try_for_each_concurrent(32, |copy| async move {
            match copy.modified_ms.saturating_add(life_ms) <= now_ms {
                true => self.delete(&copy.name).await,
                false => Ok(()),
            }
        })
        .await
    }

    /// Moves an online object of `len` bytes to the tier's offline class, without a transfer.
    pub(super) async fn archive(&self, name: &str, len: u64) -> Result<(), RemoteError> {
        let class = self.options.storage_class.clone().unwrap_or_default();
        let change = match &*self.provider {
            Provider::S3 { bucket, .. } => {
                let source = format!("/{bucket}/{}", self.encoded(name));
                let headers = vec![
                    ("x-amz-copy-source", source),
                    ("x-amz-storage-class", class),
                    // Some stores demand a checksum even here, if the bucket has Object Lock.
                    Sum::of(Checksum::Md5, &[]).await.header(),
                ];
                Addition::new(&self.provider, headers)
            }
            _ => Addition::new(&self.provider, vec![("x-ms-access-tier", class)])
                .operation(Method::PUT, "comp=tier"),
        };
        let sent = self.send(("archive", name), Vec::new(), options(change));
        match sent.await.map_err(|it| it.error) {
            // A copy can fail after its status was sent, and a repeated one finds an archive.
            Ok(()) | Err(RemoteError::Archived(_)) => self.check_class(name, len).await,
            Err(error) => Err(error),
        }
    }

    /// Fails if the tier's class is offline and the object is not, or if the object has changed. A
    /// store that does not know the copy's header would have stored its empty body.
    pub(super) async fn check_class(&self, name: &str, len: u64) -> Result<(), RemoteError> {
        let (listed, headers) = self.finish("find", name, self.stat(name).await).await?;
        let cause = if self.archives && !is_archived(&headers) {
            "the store did not change its class; check --storage-class"
        } else if listed.len != len || self.seal_of(name, len, &headers) == Seal::Broken {
            "the store changed its bytes with its class; check --storage-class"
        } else {
            return Ok(());
        };
        Err(RemoteError::Unavailable(cause.to_owned()).context(self.subject("archive", name)))
    }

    fn encoded(&self, name: &str) -> String {
        utf8_percent_encode(&format!("{}{name}", self.prefix), PATH).to_string()
    }
}

pub(super) fn options(addition: Addition) -> PutOptions {
    PutOptions {
        extensions: addition.into_extensions(),
        ..PutOptions::default()
    }
}
