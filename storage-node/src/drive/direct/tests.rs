//! Writes past the page cache, on a device that does less than it is asked, or fails.

use super::*;

/// The most bytes of a write, here.
const BUFFER: usize = 4096;

/// A device that takes so many calls as `answers` has, and whatever comes after them.
struct Device {
    bytes: Vec<u8>,
    answers: Vec<io::Result<usize>>,
    calls: usize,
}

impl Device {
    fn new(answers: Vec<io::Result<usize>>) -> Self {
        Self {
            bytes: Vec::new(),
            answers,
            calls: 0,
        }
    }

    /// Writes what the next answer says, from the front of `slices`.
    fn write(&mut self, slices: &[IoSlice<'_>], at: u64) -> io::Result<usize> {
        let bytes = joined(slices);
        self.calls += 1;
        let taken = match self.answers.is_empty() {
            true => bytes.len(),
            false => self.answers.remove(0)?.min(bytes.len()),
        };
        assert_eq!(at, 512 + self.bytes.len() as u64, "a gap, or a repeat");
        self.bytes.extend_from_slice(&bytes[..taken]);
        Ok(taken)
    }
}

fn joined(slices: &[IoSlice<'_>]) -> Vec<u8> {
    let slices: Vec<&[u8]> = slices.iter().map(|slice| &slice[..]).collect();
    slices.concat()
}

fn errno(number: i32) -> io::Error {
    io::Error::from_raw_os_error(number)
}

/// Writes 10,240 bytes in four slices.
fn write(device: &mut Device) -> (io::Result<bool>, Vec<u8>) {
    let bytes: Vec<u8> = (0..10_240u32).map(|n| (n >> 3) as u8 ^ n as u8).collect();
    let cuts = [0, 100, 5000, 5000, 10_240];
    let slices: Vec<_> = cuts
        .windows(2)
        .map(|cut| IoSlice::new(&bytes[cut[0]..cut[1]]))
        .collect();
    let written = write_pieces(BUFFER, (512, &slices), |slices, at| {
        device.write(slices, at)
    });
    (written, bytes)
}

#[test]
fn what_is_written_in_parts_is_all_there() {
    let interrupted = || Err(io::ErrorKind::Interrupted.into());
    for answers in [
        vec![],
        vec![Ok(512), Ok(1024), interrupted(), Ok(512)],
        vec![interrupted(), Ok(4096), Ok(4096), Ok(512)],
    ] {
        let mut device = Device::new(answers);
        let (written, bytes) = write(&mut device);
        assert!(written.unwrap());
        assert_eq!(device.bytes, bytes);
    }
}

#[test]
fn a_failure_is_told_and_nothing_is_written_after_it() {
    for (number, before) in [
        (libc::EIO, 0),
        (libc::EIO, 2),
        (libc::ENOSPC, 1),
        // Refused for how it is written, but only after something was written.
        (libc::EINVAL, 1),
    ] {
        let mut answers: Vec<_> = (0..before).map(|_| Ok(512)).collect();
        answers.push(Err(errno(number)));
        let mut device = Device::new(answers);
        let (written, bytes) = write(&mut device);
        assert_eq!(written.unwrap_err().raw_os_error(), Some(number));
        assert_eq!(device.calls, before + 1);
        assert_eq!(device.bytes, bytes[..512 * before]);
    }
    let mut device = Device::new(vec![Ok(512), Ok(0)]);
    let (written, _) = write(&mut device);
    assert_eq!(written.unwrap_err().kind(), io::ErrorKind::WriteZero);
}

#[test]
fn a_file_that_takes_no_such_writes_is_written_otherwise() {
    let mut device = Device::new(vec![Err(errno(libc::EINVAL))]);
    let (written, _) = write(&mut device);
    assert!(!written.unwrap());
    assert!(device.bytes.is_empty());
}

fn numbered(len: usize) -> Buffer {
    let mut buffer = Buffer::for_overwrite(len);
    for (n, byte) in buffer.iter_mut().enumerate() {
        *byte = (n % 251) as u8;
    }
    buffer
}

/// Writes the slices to a device that insists on alignment. Returns the length of each call, and
/// how many bytes the device read from `source` itself.
fn write_aligned(most: usize, source: &[u8], slices: &[IoSlice<'_>]) -> (Vec<usize>, usize) {
    let (mut bytes, mut calls, mut in_place) = (Vec::new(), Vec::new(), 0);
    let written = write_pieces(most, (0, slices), |slices, at| {
        assert_eq!(at, bytes.len() as u64);
        let mut staged = 0;
        for slice in slices {
            assert!(slice.as_ptr().addr().is_multiple_of(BLOCK));
            assert!(!slice.is_empty() && slice.len().is_multiple_of(BLOCK));
            match source.as_ptr_range().contains(&slice.as_ptr()) {
                true => in_place += slice.len(),
                false => staged += slice.len(),
            }
        }
        assert!(staged <= most);
        let call = joined(slices);
        bytes.extend_from_slice(&call);
        calls.push(call.len());
        Ok(call.len())
    });
    assert!(written.unwrap());
    assert!(bytes == joined(slices));
    assert_eq!(staged_len(slices), bytes.len() - in_place);
    (calls, in_place)
}

#[test]
fn an_unaligned_record_of_a_mebibyte_is_one_write_and_more_are_of_equal_length() {
    const RECORD: usize = (1 << 20) + 4096;
    let source = numbered(5 * RECORD);
    let write = |len| write_aligned(STAGED_BYTES_MAX, &source, &[IoSlice::new(&source[1..=len])]);
    assert_eq!(write(RECORD), (vec![RECORD], 0));
    assert_eq!(write(4 * RECORD), (vec![RECORD; 4], 0));
}

#[test]
fn aligned_fragments_are_written_in_one_call_without_a_copy() {
    let (source, header) = (numbered(4 << 20), [7; BLOCK]);
    let mut slices = Vec::new();
    for record in source.chunks(1 << 20) {
        slices.push(IoSlice::new(&header));
        slices.extend(record.chunks(64 << 10).map(IoSlice::new));
    }
    slices.push(IoSlice::new(&[]));
    let written = write_aligned(STAGED_BYTES_MAX, &source, &slices);
    assert_eq!(written, (vec![source.len() + 4 * BLOCK], source.len()));
}

#[test]
fn any_mix_of_aligned_and_unaligned_slices_arrives_in_order() {
    let source = numbered(16 * BLOCK);
    let cuts = [
        0..0,
        0..104,
        0..BLOCK,
        0..5 * BLOCK,
        BLOCK..6 * BLOCK + 104,
        104..7 * BLOCK,
        8..9 * BLOCK,
    ];
    let mut in_place = 0;
    for choice in 0..cuts.len().pow(3) {
        let cut = |place| cuts[choice / cuts.len().pow(place) % cuts.len()].clone();
        let mut slices: Vec<_> = (0..3).map(|n| IoSlice::new(&source[cut(n)])).collect();
        let len = joined(&slices).len();
        slices.push(IoSlice::new(&source[..len.next_multiple_of(BLOCK) - len]));
        for most in [BLOCK, 3 * BLOCK, STAGED_BYTES_MAX] {
            in_place += write_aligned(most, &source, &slices).1;
        }
    }
    assert!(in_place > 0);
}
