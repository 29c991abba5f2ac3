//! The parts of a folder tier that object_store lacks: deadlines, large reads and durable deletes.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt as _, stream};
use tokio::sync::Semaphore;

use crate::{ByteStream, RemoteError};

/// A hung mount blocks at most this many of the runtime's 512 blocking threads.
const CALLS_MAX: usize = 32;
/// The time for one call, which writes and syncs at most a chunk.
const TIMEOUT: Duration = Duration::from_secs(45);
const READ_LEN: u64 = 1 << 20;
/// object_store stages a write in `NAME#1`, or the next free number. Each crash leaves one.
const PARTIAL_FILES_MAX: u32 = 4;

/// A mounted folder.
#[derive(Debug, Clone)]
pub(super) struct Folder {
    root: PathBuf,
    calls: Arc<Semaphore>,
}

impl Folder {
    pub(super) fn new(root: &Path) -> Self {
        Self {
            root: root.to_owned(),
            calls: Arc::new(Semaphore::new(CALLS_MAX)),
        }
    }

    /// Runs a call of the file system under a deadline. A system call cannot be cancelled, so its
    /// task outlives the deadline and keeps its permit until it returns.
    pub(super) async fn call<T: Send + 'static>(
        &self,
        call: impl Future<Output = T> + Send + 'static,
    ) -> Result<T, RemoteError> {
        let result = tokio::time::timeout(TIMEOUT, async {
            let permit = Arc::clone(&self.calls).acquire_owned().await.ok()?;
            let task = tokio::spawn(async move {
                let _permit = permit;
                call.await
            });
            task.await.ok()
        });
        result.await.ok().flatten().ok_or_else(|| {
            RemoteError::Unavailable("the file system does not respond; check the mount".to_owned())
        })
    }

    async fn blocking<T: Send + 'static>(
        &self,
        call: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> Result<T, RemoteError> {
        let call = async { tokio::task::spawn_blocking(call).await? };
        let result: io::Result<T> = self.call(call).await?;
        result.map_err(|error| RemoteError::Unavailable(error.to_string()))
    }

    pub(super) fn read(&self, file: File, range: Range<u64>) -> ByteStream {
        let (folder, file, end) = (self.clone(), Arc::new(file), range.end);
        let pieces = stream::iter(range.step_by(READ_LEN as usize)).then(move |offset| {
            let (folder, file) = (folder.clone(), Arc::clone(&file));
            let read = move || {
                let mut piece = vec![0; READ_LEN.min(end - offset) as usize];
                file.read_exact_at(&mut piece, offset)?;
                Ok(Bytes::from(piece))
            };
            async move { folder.blocking(read).await }
        });
        pieces.boxed()
    }

    /// Removes a file and the remains of interrupted writes to it. The folder is synced, because
    /// callers rely on the order of their deletes.
    pub(super) async fn delete(&self, name: &str) -> Result<(), RemoteError> {
        let path = self.root.join(name);
        self.blocking(move || {
            let partial = (1..=PARTIAL_FILES_MAX).map(|number| {
                let mut partial = path.clone().into_os_string();
                partial.push(format!("#{number}"));
                PathBuf::from(partial)
            });
            let mut removed = false;
            for file in partial.chain([path.clone()]) {
                match std::fs::remove_file(file) {
                    Ok(()) => removed = true,
                    Err(error) if error.kind() == ErrorKind::NotFound => {}
                    Err(error) => return Err(error),
                }
            }
            match path.parent() {
                Some(parent) if removed => File::open(parent)?.sync_all(),
                _ => Ok(()),
            }
        })
        .await
    }
}
