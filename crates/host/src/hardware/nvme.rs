//! NVMe commands to a namespace. They need root, and block while its controller is unreachable.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd as _;
use std::path::Path;

use sha2::{Digest as _, Sha256};

use super::DeviceHealth;

/// The requests of `linux/nvme_ioctl.h`.
const IOCTL_ID: libc::Ioctl = 0x4e40;
const IOCTL_ADMIN: libc::Ioctl = 0xc048_4e41;
const IOCTL_IO: libc::Ioctl = 0xc048_4e43;

/// Opcodes, with the queue that takes them.
const GET_LOG_PAGE: (libc::Ioctl, u8) = (IOCTL_ADMIN, 0x02);
const IDENTIFY: (libc::Ioctl, u8) = (IOCTL_ADMIN, 0x06);
const REGISTER: (libc::Ioctl, u8) = (IOCTL_IO, 0x0d);
const REPORT: (libc::Ioctl, u8) = (IOCTL_IO, 0x0e);
const ACQUIRE: (libc::Ioctl, u8) = (IOCTL_IO, 0x11);

/// The status code of a reservation conflict.
const CONFLICT: i32 = 0x83;

/// Bits of the commands' tenth word.
const UNREGISTER: u32 = 1;
const REPLACE_ANY_KEY: u32 = 2 | 1 << 3;
const PERSIST: u32 = 3 << 30;
const PREEMPT_AND_ABORT: u32 = 2;
const WRITE_EXCLUSIVE: u32 = 1 << 8;

/// The kernel's `struct nvme_passthru_cmd`.
#[repr(C)]
#[derive(Default)]
struct Command {
    opcode: u8,
    flags: [u8; 3],
    namespace: u32,
    unused: [u64; 2],
    address: u64,
    metadata_len: u32,
    len: u32,
    words: [u32; 6],
    timeout_ms: u32,
    result: u32,
}

/// The result of [`Namespace::reserve`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reservation {
    /// Only this host can write to the namespace.
    Held,
    /// The target offers no reservations.
    Unsupported,
    /// Another host holds it.
    Taken,
}

/// An open NVMe namespace.
pub struct Namespace {
    file: File,
    id: u32,
}

impl Namespace {
    /// # Errors
    /// When the path is not an NVMe namespace, or cannot be opened.
    #[expect(unsafe_code, reason = "std offers no ioctl")]
    pub fn open(path: &Path) -> io::Result<Self> {
        let file = File::open(path)?;
        // SAFETY: this request takes no argument, and the descriptor is open.
        let id = unsafe { libc::ioctl(file.as_raw_fd(), IOCTL_ID) };
        let id = u32::try_from(id).map_err(|_| io::Error::last_os_error())?;
        Ok(Self { file, id })
    }

    /// Reads the health log of the controller.
    ///
    /// # Errors
    /// When the command fails.
    pub fn health(&self) -> io::Result<DeviceHealth> {
        let mut log = [0; 512];
        // Log 2, with its length in words less one.
        self.send(GET_LOG_PAGE, u32::MAX, [2 | 127 << 16, 0], &mut log)?;
        Ok(parse_health(&log))
    }

    /// Takes a Write Exclusive reservation; with `preempt`, even from another host. Does nothing if
    /// this host has it.
    ///
    /// # Errors
    /// When a command fails.
    pub fn reserve(&self, preempt: bool) -> io::Result<Reservation> {
        let mut page = [0; 4096];
        self.send(IDENTIFY, self.id, [0, 0], &mut page)?;
        let (persists, is_offered) = (page[31] & 1 != 0, page[31] & 2 != 0);
        if !is_offered {
            return Ok(Reservation::Unsupported);
        }
        let (key, persist) = (host_key(), if persists { PERSIST } else { 0 });
        let send = |opcode, word: u32, keys: [u64; 2]| {
            let mut keys = keys.map(u64::to_le_bytes);
            self.send(opcode, self.id, [word, 0], keys.as_flattened_mut())
        };
        // This host may be registered already, under a key of the operator.
        if !send(REGISTER, persist, [0, key])? {
            send(REGISTER, persist | REPLACE_ANY_KEY, [0, key])?;
        }
        if send(ACQUIRE, WRITE_EXCLUSIVE, [key, 0])? {
            return Ok(Reservation::Held);
        }
        if preempt {
            // The extended report, which fabrics require.
            self.send(REPORT, self.id, [1023, 1], &mut page)?;
            let word = WRITE_EXCLUSIVE | PREEMPT_AND_ABORT;
            if send(ACQUIRE, word, [key, holder(&page)])? {
                return Ok(Reservation::Held);
            }
        }
        send(REGISTER, UNREGISTER, [key, 0])?;
        Ok(Reservation::Taken)
    }

    /// Returns `false` after a reservation conflict.
    #[expect(unsafe_code, reason = "std offers no ioctl")]
    fn send(
        &self,
        (queue, opcode): (libc::Ioctl, u8),
        namespace: u32,
        [tenth, eleventh]: [u32; 2],
        data: &mut [u8],
    ) -> io::Result<bool> {
        let mut command = Command {
            opcode,
            namespace,
            address: data.as_mut_ptr().expose_provenance() as u64,
            len: u32::try_from(data.len()).map_err(io::Error::other)?,
            words: [tenth, eleventh, 0, 0, 0, 0],
            ..Command::default()
        };
        // SAFETY: the command has the kernel's layout, and names a buffer that is borrowed for the
        // call, with its length.
        match unsafe { libc::ioctl(self.file.as_raw_fd(), queue, &raw mut command) } {
            0 => Ok(true),
            ..0 => Err(io::Error::last_os_error()),
            status if status & 0x7ff == CONFLICT => Ok(false),
            status => Err(io::Error::other(format!(
                "NVMe command {opcode:#x} failed with status {status:#x}"
            ))),
        }
    }
}

/// This host's reservation key, which is never 0.
fn host_key() -> u64 {
    let mut hash = Sha256::new();
    for file in ["/etc/machine-id", "/etc/nvme/hostnqn"] {
        hash.update(std::fs::read(file).unwrap_or_default());
    }
    number(&hash.finalize()) | 1
}

/// The key of the holder in an extended reservation report.
pub(super) fn holder(report: &[u8; 4096]) -> u64 {
    let count = u16::from_le_bytes([report[5], report[6]]);
    let (entries, _) = report.as_chunks::<64>();
    let mut registrants = entries.iter().skip(1).take(count.into());
    let holder = registrants.find(|registrant| registrant[2] & 1 != 0);
    holder.map_or(0, |holder| number(&holder[8..]))
}

pub(super) fn parse_health(log: &[u8; 512]) -> DeviceHealth {
    let kelvin = u16::from_le_bytes([log[1], log[2]]);
    DeviceHealth {
        critical_warning: log[0],
        // A target that has no sensor reports 0 K.
        temperature_celsius: if kelvin == 0 {
            0
        } else {
            i32::from(kelvin) - 273
        },
        spare_percent: log[3],
        wear_percent: log[5],
        media_errors: number(&log[160..]),
    }
}

fn number(bytes: &[u8]) -> u64 {
    bytes.first_chunk().copied().map_or(0, u64::from_le_bytes)
}
