//! Exclusive locks on files and folders.

use std::fs::{File, TryLockError};
use std::ops::Deref;

/// An open file that is unlocked on drop.
///
/// Closing a file does not reliably release its lock: a child process that another thread has just
/// started shares the descriptor, and so the lock, until it calls exec.
#[derive(Debug)]
pub struct FileLock(File);

impl FileLock {
    /// Wraps a file that [`File::try_lock`] may lock later, for callers that need the file even if
    /// locking fails.
    pub fn new(file: File) -> Self {
        Self(file)
    }

    /// Locks a file without waiting.
    ///
    /// # Errors
    /// When the lock is held, or the file system fails.
    pub fn acquire(file: File) -> Result<Self, TryLockError> {
        file.try_lock()?;
        Ok(Self(file))
    }
}

impl Deref for FileLock {
    type Target = File;

    fn deref(&self) -> &File {
        &self.0
    }
}

impl Drop for FileLock {
    fn drop(&mut self) {
        // If this fails, closing the last descriptor releases the lock.
        let _ = self.0.unlock();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dropping_releases_the_lock_although_a_copy_of_the_descriptor_is_open() {
        let folder = tempfile::tempdir().unwrap();
        let acquire = || FileLock::acquire(File::open(folder.path()).unwrap());
        let lock = acquire().unwrap();
        let _inherited = lock.try_clone().unwrap();
        assert!(matches!(acquire(), Err(TryLockError::WouldBlock)));
        // Neither the refused attempt nor an unlocked wrapper releases the holder's lock.
        drop(FileLock::new(File::open(folder.path()).unwrap()));
        assert!(matches!(acquire(), Err(TryLockError::WouldBlock)));
        drop(lock);
        acquire().unwrap();
    }
}
