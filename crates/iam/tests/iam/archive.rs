//! Writes zip archives, for the tests and the fuzz target of MinIO's export.

use std::io::Write as _;

use flate2::write::DeflateEncoder;
use flate2::{Compression, Crc};

/// The files of an export.
pub(crate) const FILES: [&str; 7] = [
    "policies.json",
    "users.json",
    "groups.json",
    "svcaccts.json",
    "user_mappings.json",
    "group_mappings.json",
    "stsuser_mappings.json",
];

pub(crate) fn zip<'a>(
    files: impl IntoIterator<Item = (&'a str, &'a [u8])>,
    level: Compression,
) -> Vec<u8> {
    let long = |number: usize| u32::try_from(number).unwrap().to_le_bytes();
    let (mut archive, mut directory, mut count) = (Vec::new(), Vec::new(), 0);
    for (name, content) in files {
        let name = format!("iam-assets/{name}").into_bytes();
        let (mut encoder, mut crc) = (DeflateEncoder::new(Vec::new(), level), Crc::new());
        encoder.write_all(content).unwrap();
        crc.update(content);
        let data = encoder.finish().unwrap();
        let sizes = [crc.sum() as usize, data.len(), content.len(), name.len()];
        let header = [b"\x14\0\0\0\x08\0\0\0\0\0", sizes.map(long).as_flattened()].concat();
        let offset = long(archive.len());
        directory.extend([&b"PK\x01\x02\x14\0"[..], &header, &[0; 10], &offset, &name].concat());
        archive.extend([&b"PK\x03\x04"[..], &header, &name, &data].concat());
        count += 1;
    }
    let end = [0, count * 0x1_0001, directory.len(), archive.len()].map(long);
    [
        &archive,
        &directory,
        &b"PK\x05\x06"[..],
        end.as_flattened(),
        &[0; 2],
    ]
    .concat()
}
