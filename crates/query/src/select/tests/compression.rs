use std::io::Write;
use std::sync::Arc;

use super::*;
use crate::select::{Compression, OUTPUT_BATCH, Plan, Scanner};

const FORMATS: [Compression; 2] = [Compression::Gzip, Compression::Bzip2];

fn compress(compression: Compression, text: &[u8]) -> Vec<u8> {
    if compression == Compression::Gzip {
        let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        encoder.write_all(text).unwrap();
        return encoder.finish().unwrap();
    }
    let mut encoder = bzip2::write::BzEncoder::new(Vec::new(), bzip2::Compression::fast());
    encoder.write_all(text).unwrap();
    encoder.finish().unwrap()
}

fn compressed(expression: &str, compression: Compression) -> Request {
    Request {
        compression,
        ..to_csv(expression, named())
    }
}

#[test]
fn concatenated_members_are_one_text() {
    for format in FORMATS {
        let parts = ["\u{feff}a,b\n1,\"x", "", "\ny\"\n2,", "z"];
        let mut object = parts.map(|part| compress(format, part.as_bytes())).concat();
        assert_eq!(
            answer(&compressed(ALL, format), &object),
            "1,\"x\ny\"\n2,z\n"
        );
        object.extend([0; 20]);
        assert_eq!(answer(&compressed(COUNT, format), &object), "2\n");
        let many = [compress(format, b"a\n").repeat(600)].concat();
        assert_eq!(answer(&compressed(COUNT, format), many), "599\n");
    }
}

#[test]
fn damage_is_an_error_and_never_a_short_result() {
    for format in FORMATS {
        let request = compressed(COUNT, format);
        let object = compress(format, b"a\n1\n2\n");
        for len in 1..object.len() {
            assert_fails(&request, &object[..len], "TruncatedInput");
        }
        let mut flipped = object.clone();
        flipped[object.len() - 3] ^= 1;
        assert_fails(&request, flipped, "InvalidCompressionFormat");
        let trailed = [&object[..], b"more text"].concat();
        assert_fails(&request, trailed, "InvalidCompressionFormat");
        assert_fails(&request, "a\n1\n2\n3\n4\n5\n", "InvalidCompressionFormat");
        assert!(answer(&to_csv(COUNT, plain()), object).contains("set CompressionType to"));
    }
}

#[test]
fn each_call_is_bounded_whatever_the_ratio_or_the_output() {
    let line = format!("{}\n", "x".repeat(999));
    let text = line.repeat(3000).into_bytes();
    for format in [Compression::None, Compression::Gzip, Compression::Bzip2] {
        let object = match format {
            Compression::None => text.clone(),
            _ => compress(format, &text),
        };
        let request = compressed("SELECT _1, _1, _1 FROM S3Object", format);
        let mut scanner = Scanner::new(Arc::new(Plan::new(request).unwrap()), None).unwrap();
        let (mut total, mut finished) = (0, false);
        while !finished {
            let (mut out, before) = (Vec::new(), scanner.processed());
            if scanner.position() < object.len() as u64 {
                scanner.feed(0, &object, &mut out).unwrap();
            } else {
                finished = scanner.finish(&mut out).unwrap();
            }
            assert!(out.len() < OUTPUT_BATCH + 3000);
            assert!(scanner.processed() - before <= 256 << 10);
            total += out.len();
        }
        assert_eq!(total, 2999 * 3000);
        assert_eq!(scanner.processed(), text.len() as u64);
    }
}
