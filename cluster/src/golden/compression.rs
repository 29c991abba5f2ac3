//! The commands, rows and requests of compressed data.

use enfilade_meta::api::extension::{Compressed, Extension};
use enfilade_meta::api::key::ObjectKey;
use enfilade_meta::api::query::{PartsPage, PartsQuery, StoredParts};
use enfilade_meta::api::record::Attributes;
use enfilade_meta::call::{Answer, Call};
use enfilade_placement::{BucketId, PartitionId};

use super::Lines;
use super::samples::{UPLOAD, part};

#[test]
fn compression_keeps_its_encoding() {
    let mut lines = Lines::default();
    let of_version = Compressed {
        len: 6 << 20,
        crc64: None,
        parts: vec![Some(300), None],
    };
    lines.add("extension", &Extension::Compressed(of_version));
    let of_part = Compressed {
        len: 1000,
        crc64: Some(0xc64),
        parts: vec![Some(300)],
    };
    lines.add("part-row", &(part(), of_part.clone()));
    let call = Call::StoredParts {
        partition: PartitionId::new(1),
        at: ObjectKey::new(BucketId::new(1), "k"),
        query: PartsQuery {
            upload: UPLOAD,
            after: 1,
            limit: 300,
        },
    };
    lines.add("stored-parts", &call);
    let page = PartsPage {
        attributes: Attributes::default(),
        checksum: None,
        parts: vec![part()],
        more: true,
    };
    let compressed = vec![Some(of_part)];
    let answer = Answer::StoredParts(Some(StoredParts { page, compressed }));
    lines.add("stored-parts-answer", &answer);
    lines.compare("level2-compression.txt");
}
