//! Keeps room for the volume's own attributes. On ext4, all attributes of a file share one block,
//! and a file without room for its mark could never be uploaded.

use std::io;

use crate::filesystem::Handle;

/// An attribute that occupies room for a moment.
pub(crate) const NAME: &str = "trusted.enfilade.headroom";

/// Holds a mark with a short key, and the other attributes of the volume.
pub(crate) const BYTES: usize = 512;

/// The header and the padding of an attribute.
const OVERHEAD: usize = 24;

/// Whether so many more bytes surely fit in the block of a file's attributes.
fn is_roomy(file: &Handle, bytes: usize) -> io::Result<bool> {
    let mut used = 2 * OVERHEAD + bytes;
    for name in file.attribute_names()? {
        used += OVERHEAD + name.len() + file.attribute(&name)?.map_or(0, |value| value.len());
    }
    Ok(used <= file.stat()?.block_size.min(4096) as usize)
}

/// Runs `add`, which adds up to `added` bytes of attributes, so that `spare` bytes stay free.
/// Otherwise it fails with `ENOSPC`. The caller holds the file's state.
pub(crate) fn leaving(
    file: &Handle,
    (added, spare): (usize, usize),
    add: impl FnOnce() -> io::Result<()>,
) -> io::Result<()> {
    if is_roomy(file, OVERHEAD + added + spare)? {
        return add();
    }
    // Only the file system knows its limit, and XFS has none.
    file.set_attribute(NAME.as_ref(), Some(&vec![0; spare]))?;
    let result = add();
    file.set_attribute(NAME.as_ref(), None).and(result)
}
