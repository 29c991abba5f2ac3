//! The operations that `enfilade bench compression` measures.

use super::{Encoder, FRAME_LEN, FrameHeader, HEADER_LEN, probe};

/// The work that compression adds to the write of an incompressible body: it copies the start of
/// the body to `window`, and probes it. Returns whether the body would be compressed.
pub fn probe(body: &[u8], window: &mut Vec<u8>) -> bool {
    let len = Some(body.len() as u64);
    window.clear();
    window.extend_from_slice(&body[..body.len().min(probe::window(len) as usize)]);
    probe::is_compressible(window, len)
}

/// The stored bytes of a body that is compressed.
pub fn compress(body: &[u8]) -> Vec<u8> {
    let mut stored = Vec::new();
    Encoder::new(body.len() as u64).encode(body, true, &mut stored);
    stored
}

/// Decompresses and verifies the result of [`compress`] for a body of `len` bytes. `None` if it is
/// invalid.
pub fn decompress(mut stored: &[u8], len: usize) -> Option<()> {
    let frame_len = FRAME_LEN as usize;
    for (index, start) in (0..).zip((0..len).step_by(frame_len)) {
        let header = stored.split_off(..HEADER_LEN)?;
        let header = FrameHeader::parse(header, index, frame_len.min(len - start)).ok()?;
        header.decode(stored.split_off(..header.len)?).ok()?;
    }
    Some(())
}
