//! Atomic, durable writes of small files, and reading of text files.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::Path;

use anyhow::{Context as _, Result};

/// The permissions of a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Secrecy {
    /// Readable by its owner only (mode 0600).
    Secret,
    /// World-readable (mode 0644).
    Public,
}

/// Replaces a file atomically and durably: a crash leaves either the old or the new content.
///
/// # Errors
/// When the folder cannot be written; the old file is then intact.
pub fn replace(path: &Path, content: &[u8], secrecy: Secrecy) -> Result<()> {
    write(path, content, secrecy).with_context(|| format!("cannot write {}", path.display()))
}

fn write(path: &Path, content: &[u8], secrecy: Secrecy) -> io::Result<()> {
    let folder = path.parent().unwrap_or(Path::new("."));
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let temporary = folder.join(format!(".{name}.{}", std::process::id()));
    let mode = match secrecy {
        Secrecy::Secret => 0o600,
        Secrecy::Public => 0o644,
    };
    // A leftover from an earlier process with this pid would keep its old mode.
    match fs::remove_file(&temporary) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let mut file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(mode)
        .open(&temporary)?;
    let written = file.write_all(content).and_then(|()| file.sync_all());
    if let Err(error) = written.and_then(|()| fs::rename(&temporary, path)) {
        let _ = fs::remove_file(&temporary);
        return Err(error);
    }
    sync_folder(folder)
}

/// Durably creates a folder and its ancestors with mode 0700, unless they exist.
///
/// # Errors
/// When a folder cannot be created.
pub fn make_folder(path: &Path) -> Result<()> {
    let make = || {
        if !path.is_dir() {
            fs::DirBuilder::new()
                .recursive(true)
                .mode(0o700)
                .create(path)?;
        }
        // Sync existing ancestors too: their creator may have crashed before syncing them.
        for above in path.ancestors().skip(1) {
            match sync_folder(above) {
                // This user cannot have created entries in an inaccessible folder.
                Err(error) if error.kind() == io::ErrorKind::PermissionDenied => break,
                synced => synced?,
            }
        }
        Ok::<(), io::Error>(())
    };
    make().with_context(|| format!("cannot create the folder {}", path.display()))
}

/// Takes all access to a folder from the users outside its group. A missing folder is no error.
pub fn close_folder(path: &Path) {
    let Ok(found) = path.metadata() else {
        return;
    };
    let mode = found.permissions().mode();
    // A sticky folder, such as /tmp, is meant to be shared.
    if found.is_dir() && mode & 0o007 != 0 && mode & 0o1000 == 0 {
        let closed = fs::set_permissions(path, fs::Permissions::from_mode(mode & !0o007));
        if let Err(error) = closed {
            tracing::warn!(folder = %path.display(), %error, "other users can read this folder");
        }
    }
}

/// Syncs the entries of a folder.
///
/// # Errors
/// When the folder cannot be opened, or its device fails.
pub fn sync_folder(path: &Path) -> io::Result<()> {
    let path = if path.as_os_str().is_empty() {
        Path::new(".")
    } else {
        path
    };
    File::open(path)?.sync_all()
}

/// The text of a file, without a byte order mark; None when there is no file.
///
/// # Errors
/// When it is there and cannot be read, or is neither UTF-8 nor UTF-16 with a byte order mark.
pub fn read_if_there(path: &Path) -> Result<Option<String>> {
    let failed = || format!("cannot read {}", path.display());
    let bytes = match fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        read => read.with_context(failed)?,
    };
    let text = decode(&bytes).context("the file is not UTF-8 text: save it as UTF-8");
    text.with_context(failed).map(Some)
}

/// Windows editors add a byte order mark, and PowerShell redirects output as UTF-16.
pub fn decode(bytes: &[u8]) -> Option<String> {
    let (text, _, is_malformed) = encoding_rs::UTF_8.decode(bytes);
    (!is_malformed).then(|| text.into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replaced_file_is_whole_and_keeps_its_secret() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("secret");
        replace(&path, b"one", Secrecy::Secret).unwrap();
        replace(&path, b"two", Secrecy::Secret).unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"two");
        assert_eq!(
            fs::metadata(&path).unwrap().permissions().mode() & 0o777,
            0o600
        );
        assert_eq!(
            fs::read_dir(folder.path()).unwrap().count(),
            1,
            "no left-overs"
        );
    }

    #[test]
    fn a_folder_that_cannot_be_made_is_named() {
        let folder = tempfile::tempdir().unwrap();
        fs::write(folder.path().join("file"), b"").unwrap();
        let path = folder.path().join("file/data");
        let error = make_folder(&path).unwrap_err();
        assert!(error.to_string().contains("file/data"), "{error}");
        assert!(replace(&path.join("x"), b"", Secrecy::Public).is_err());
    }

    #[test]
    fn text_is_decoded_by_its_byte_order_mark() {
        for bytes in [
            &b"a="[..],
            b"\xef\xbb\xbfa=",
            b"\xff\xfea\0=\0",
            b"\xfe\xff\0a\0=",
        ] {
            assert_eq!(decode(bytes).as_deref(), Some("a="), "{bytes:?}");
        }
        assert_eq!((decode(b"\xe4"), decode(b"\xff\xfea")), (None, None));
    }

    #[test]
    fn an_absent_file_is_no_error() {
        let folder = tempfile::tempdir().unwrap();
        assert_eq!(read_if_there(&folder.path().join("none")).unwrap(), None);
        assert!(read_if_there(folder.path()).is_err(), "a folder is no file");
    }
}
