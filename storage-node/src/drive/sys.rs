//! System calls that the standard library lacks.
//!
//! They go through `rustix`, with two exceptions: it has no `sync_file_range`, and its `preadv2`
//! cannot read into uninitialized memory.

use std::fs::File;
use std::io::{self, IoSlice};
use std::num::NonZeroU64;
use std::os::fd::AsRawFd;
use std::sync::LazyLock;

use rustix::fs::{self, Advice, FallocateFlags, FsWord};
use rustix::io::{Errno, pwritev, retry_on_intr};

use super::Space;

/// Reads `len` bytes, or fewer at end of file, without zeroing the buffer first.
pub(super) fn read_vec(file: &File, offset: u64, len: usize) -> io::Result<Vec<u8>> {
    let mut bytes: Vec<u8> = Vec::with_capacity(len);
    while bytes.len() < len {
        match read_more(file, offset, &mut bytes, len) {
            Ok(0) => break,
            Ok(_) => {}
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(bytes)
}

/// Appends the result of one read to `bytes`, which start at `offset`, up to a total of `len`.
fn read_more(file: &File, offset: u64, bytes: &mut Vec<u8>, len: usize) -> io::Result<usize> {
    let at = signed(offset + bytes.len() as u64)?;
    let want = len.saturating_sub(bytes.len());
    bytes.reserve(want);
    let spare = bytes.spare_capacity_mut();
    let slice = libc::iovec {
        iov_base: spare.as_mut_ptr().cast(),
        iov_len: want.min(spare.len()),
    };
    #[expect(
        unsafe_code,
        reason = "rustix has no preadv2 into uninitialized memory"
    )]
    // SAFETY: the kernel writes at most `iov_len` bytes to the spare capacity, which has room for
    // them and is borrowed for the call; the descriptor is open as long as `file` is.
    let result = unsafe { libc::preadv2(file.as_raw_fd(), &raw const slice, 1, at, 0) };
    let read = usize::try_from(result).map_err(|_| io::Error::last_os_error())?;
    // SAFETY: preadv2 initialized the first `read` bytes of the spare capacity.
    #[expect(unsafe_code, reason = "the kernel initialized the bytes")]
    unsafe {
        bytes.set_len(bytes.len() + read);
    }
    Ok(read)
}

/// Starts reading a range into the page cache, without waiting.
pub(super) fn will_need(file: &File, offset: u64, len: u64) {
    advise(file, offset, len, Advice::WillNeed);
}

/// Calls `posix_fadvise` and ignores errors. A `len` of 0 extends to the end of the file.
fn advise(file: &File, offset: u64, len: u64, advice: Advice) {
    if signed(offset).is_ok() && signed(len).is_ok() {
        let _ = fs::fadvise(file, offset, NonZeroU64::new(len), advice);
    }
}

/// Writes all slices from an offset on.
pub(super) fn write_all_at(file: &File, mut offset: u64, slices: &[IoSlice<'_>]) -> io::Result<()> {
    let mut slices = slices.to_vec();
    let mut rest = slices.as_mut_slice();
    IoSlice::advance_slices(&mut rest, 0);
    while !rest.is_empty() {
        // rustix passes at most `IOV_MAX` slices per call; the rest follow as after a short write.
        let written = retry_on_intr(|| pwritev(file, rest, offset))?;
        if written == 0 {
            return Err(io::ErrorKind::WriteZero.into());
        }
        offset += written as u64;
        IoSlice::advance_slices(&mut rest, written);
    }
    Ok(())
}

/// Starts writeback of a range, without waiting. Errors surface at the next sync.
pub(super) fn start_write_back(file: &File, offset: u64, len: u64) {
    let (Ok(offset), Ok(len)) = (signed(offset), signed(len)) else {
        return;
    };
    // SAFETY: no memory is passed; the descriptor is open as long as `file` is.
    #[expect(unsafe_code, reason = "rustix has no sync_file_range")]
    let _ = unsafe {
        libc::sync_file_range(file.as_raw_fd(), offset, len, libc::SYNC_FILE_RANGE_WRITE)
    };
}

/// Evicts the clean pages that a range touches, and ignores errors. A `len` of 0 extends to the end
/// of the file.
pub(super) fn drop_cached(file: &File, offset: u64, len: u64) {
    let (offset, len) = whole_pages(offset, len, rustix::param::page_size() as u64);
    advise(file, offset, len, Advice::DontNeed);
}

/// Widens a range to page boundaries, because the kernel keeps a page that is covered only in part.
/// A `len` of 0 stays 0.
fn whole_pages(offset: u64, len: u64, page: u64) -> (u64, u64) {
    let before = offset % page;
    let len = match len {
        0 => 0,
        _ => len
            .saturating_add(before)
            .div_ceil(page)
            .saturating_mul(page),
    };
    (offset - before, len)
}

/// File systems whose `syncfs` is known to make everything durable. On FUSE, for example, the
/// kernel reports success without forwarding the call.
const SYNCFS_HOLDS: [FsWord; 5] = [
    libc::EXT4_SUPER_MAGIC,
    libc::XFS_SUPER_MAGIC,
    libc::BTRFS_SUPER_MAGIC,
    libc::F2FS_SUPER_MAGIC,
    libc::TMPFS_MAGIC,
];

/// Syncs the file system that holds `file`. Returns `false` without syncing on other file systems
/// than [`SYNCFS_HOLDS`], and on kernels before 5.17, which drop errors.
pub(super) fn sync_file_system(file: &File) -> io::Result<bool> {
    static REPORTS: LazyLock<bool> = LazyLock::new(syncfs_reports);
    if !*REPORTS || !SYNCFS_HOLDS.contains(&kind(file)?) {
        return Ok(false);
    }
    // Never retried, not even on `EINTR`: the kernel reports a writeback error only once.
    fs::syncfs(file)?;
    Ok(true)
}

/// Returns the magic number of the file system that holds `file`.
pub(super) fn kind(file: &File) -> io::Result<FsWord> {
    Ok(retry_on_intr(|| fs::fstatfs(file))?.f_type)
}

fn syncfs_reports() -> bool {
    let release = std::fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    release_reports_syncfs_errors(&release)
}

/// Before Linux 5.17, `syncfs` ignores errors from the journal commit and the device flush.
fn release_reports_syncfs_errors(release: &str) -> bool {
    let mut numbers = release
        .split(['.', '-'])
        .map_while(|part| part.trim().parse::<u32>().ok());
    let version = (numbers.next().unwrap_or(0), numbers.next().unwrap_or(0));
    version >= (5, 17)
}

/// Deallocates a range, keeping the file length. Returns `false` if holes are unsupported.
pub(super) fn punch(file: &File, offset: u64, len: u64) -> io::Result<bool> {
    let mode = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
    match retry_on_intr(|| fs::fallocate(file, mode, offset, len)) {
        Ok(()) => Ok(true),
        Err(Errno::OPNOTSUPP | Errno::NOSYS) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

/// Returns the space of the file system that holds `file`.
pub(super) fn space(file: &File) -> io::Result<Space> {
    let stat = retry_on_intr(|| fs::fstatvfs(file))?;
    Ok(Space {
        total: stat.f_blocks.saturating_mul(stat.f_frsize),
        available: stat.f_bavail.saturating_mul(stat.f_frsize),
    })
}

fn signed(number: u64) -> io::Result<i64> {
    i64::try_from(number).map_err(|_| io::ErrorKind::InvalidInput.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn more_slices_than_iov_max_are_all_written() {
        let file = tempfile::tempfile().unwrap();
        let bytes: Vec<u8> = (0..=250).cycle().take(9000).collect();
        let slices: Vec<_> = bytes.chunks(3).map(IoSlice::new).collect();
        write_all_at(&file, 7, &slices).unwrap();
        assert_eq!(read_vec(&file, 7, 10_000).unwrap(), bytes);
    }

    #[test]
    fn punching_keeps_the_length_and_the_neighboring_blocks() {
        let file = tempfile::tempfile().unwrap();
        let mut bytes = vec![7; 3 * 4096];
        write_all_at(&file, 0, &[IoSlice::new(&bytes)]).unwrap();
        if punch(&file, 4096, 4096).unwrap() {
            bytes[4096..8192].fill(0);
        }
        punch(&file, 3 * 4096, 4096).unwrap();
        assert_eq!(read_vec(&file, 0, 4 * 4096).unwrap(), bytes);
    }

    #[test]
    fn eviction_covers_every_touched_page_and_no_other() {
        for page in [4 << 10, 16 << 10, 64 << 10] {
            for ((offset, len), expected) in [
                ((page, page), (page, page)),
                ((page + 100, 200), (page, page)),
                ((page + 1, page - 1), (page, page)),
                ((page - 1, 2), (0, 2 * page)),
                ((page, page + 1), (page, 2 * page)),
                ((3 * page - 1, page + 2), (2 * page, 3 * page)),
                ((page + 1, 0), (page, 0)),
                ((1, u64::MAX), (0, u64::MAX)),
            ] {
                let widened = whole_pages(offset, len, page);
                assert_eq!(widened, expected, "{len} at {offset}, pages of {page}");
            }
        }
    }

    #[test]
    fn errors_keep_their_errno() {
        let named = tempfile::NamedTempFile::new().unwrap();
        let read_only = File::open(named.path()).unwrap();
        let written = write_all_at(&read_only, 0, &[IoSlice::new(b"x")]);
        for error in [written.unwrap_err(), punch(&read_only, 0, 1).unwrap_err()] {
            assert_eq!(Errno::from_io_error(&error), Some(Errno::BADF));
        }
    }

    #[test]
    fn offsets_beyond_i64_are_invalid_input() {
        let file = tempfile::tempfile().unwrap();
        for offset in [1 << 63, u64::MAX] {
            let written = write_all_at(&file, offset, &[IoSlice::new(b"x")]);
            for error in [written.unwrap_err(), punch(&file, offset, 1).unwrap_err()] {
                assert_eq!(error.kind(), io::ErrorKind::InvalidInput);
            }
        }
        assert_eq!(file.metadata().unwrap().len(), 0);
    }

    #[test]
    fn syncfs_is_used_from_linux_5_17() {
        for old in [
            "",
            "4.18.0-553.el8",
            "5.8.0",
            "5.15.0-91-generic",
            "5.16.20",
        ] {
            assert!(!release_reports_syncfs_errors(old), "{old}");
        }
        for new in ["5.17.0", "6.1.0-18-amd64\n"] {
            assert!(release_reports_syncfs_errors(new), "{new}");
        }
    }
}
