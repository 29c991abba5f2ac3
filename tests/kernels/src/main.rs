//! Runs one kernel on fixed data, so that scripts/arm-kernels.py can count its instructions.
//!
//! `enfilade-kernels OPERATION KERNEL ROUNDS` prints the bytes of one round, and a fingerprint of
//! the result on which all kernels of an operation must agree.

// A module instead of a dependency, so that `cargo test` runs its tests.
#[path = "../../../crates/digest/src/lib.rs"]
#[allow(dead_code, reason = "the gateway uses the rest")]
mod kernels;
#[path = "../../../gateway/src/path/digest/sha.rs"]
mod sha;

use std::hash::{DefaultHasher, Hash, Hasher as _};
use std::hint::black_box;

use aws_lc_rs::aead::{self, Aad, LessSafeKey, Nonce, UnboundKey};
use aws_lc_rs::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use crc::{Crc, Table};
use crc_fast::CrcAlgorithm;
use enfilade_erasure::Codec;
use enfilade_erasure::checksum::{CHECKSUM_BLOCK_BYTES, FragmentSeed, fragment_checksums};
use hmac::{Hmac, KeyInit as _, Mac as _};
use sha2::Digest as _;

use crate::kernels::bench::{self, BODY};
use crate::kernels::crc64::Crc64;
use crate::kernels::kernel::{Kernel, START};
#[cfg(test)]
use crate::kernels::md5;
use crate::sha::Sha256;

/// The length of a fragment, and of an encrypted frame.
const LEN: usize = 64 << 10;

const KEY: [u8; 32] = [7; 32];

const SEED: FragmentSeed = FragmentSeed {
    volume: 0,
    blob: 0,
    stripe: 0,
    index: 0,
};

static CRC32: Crc<u32, Table<16>> = Crc::<u32, Table<16>>::new(&crc::CRC_32_ISO_HDLC);
static CRC32C: Crc<u32, Table<16>> = Crc::<u32, Table<16>>::new(&crc::CRC_32_ISCSI);
static CRC64: Crc<u64, Table<16>> = Crc::<u64, Table<16>>::new(&crc::CRC_64_NVME);

fn main() {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let [operation, kernel, rounds] = &args[..] else {
        panic!("usage: enfilade-kernels OPERATION KERNEL ROUNDS");
    };
    let rounds = number(rounds);
    // A prime period makes all fragments and bodies differ, and is cheap to fill.
    let data = bench::noise(1021).repeat(1024);
    let (bytes, result) = match operation.split('-').collect::<Vec<_>>()[..] {
        ["encode", k, m] => encode(number(k), number(m), kernel, rounds, &data),
        ["md5", bodies] => md5(number(bodies), kernel, rounds, &data),
        ["aes", "128", "gcm"] => seal(&aead::AES_128_GCM, rounds, &data[..LEN]),
        ["aes", "256", "gcm"] => seal(&aead::AES_256_GCM, rounds, &data[..LEN]),
        _ => {
            let round = || checksum(operation, kernel, black_box(&data[..LEN]));
            (LEN, repeat(rounds, round))
        }
    };
    println!("{bytes} {result:016x}");
}

fn number(text: &str) -> usize {
    text.parse().expect("a number")
}

fn fingerprint(result: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    result.hash(&mut hasher);
    hasher.finish()
}

/// The fingerprint of the last round's result.
fn repeat<T: Hash>(rounds: usize, mut round: impl FnMut() -> T) -> u64 {
    for _ in 1..rounds {
        black_box(round());
    }
    fingerprint(round())
}

fn encode(k: usize, m: usize, kernel: &str, rounds: usize, data: &[u8]) -> (usize, u64) {
    let codec = match kernel {
        "scalar" => Codec::with_kernel(k, m, enfilade_erasure::Kernel::Scalar),
        _ => Codec::new(k, m),
    };
    let codec = codec.expect("a valid profile");
    let data: Vec<&[u8]> = data.chunks(LEN).take(k).collect();
    let mut parity = vec![0; m * LEN];
    let mut outputs: Vec<&mut [u8]> = parity.chunks_mut(LEN).collect();
    for _ in 0..rounds {
        codec.encode(&data, &mut outputs).expect("equal lengths");
    }
    (k * LEN, fingerprint(parity))
}

fn md5(bodies: usize, kernel: &str, rounds: usize, data: &[u8]) -> (usize, u64) {
    let kernel = match kernel {
        "single" => Kernel::Single,
        _ => Kernel::best(),
    };
    let mut states = vec![START; bodies];
    for _ in 0..rounds {
        bench::hash(kernel, &mut states, data);
    }
    (bodies * BODY, fingerprint(states))
}

fn seal(algorithm: &'static aead::Algorithm, rounds: usize, data: &[u8]) -> (usize, u64) {
    let key = UnboundKey::new(algorithm, &KEY[..algorithm.key_len()]).expect("the right length");
    let key = LessSafeKey::new(key);
    let mut frame = data.to_vec();
    let tag = repeat(rounds, || {
        let nonce = Nonce::assume_unique_for_key([0; aead::NONCE_LEN]);
        let tag = key.seal_in_place_separate_tag(nonce, Aad::empty(), &mut frame);
        tag.expect("a short frame").as_ref().to_vec()
    });
    (data.len(), tag)
}

fn checksum(operation: &str, kernel: &str, data: &[u8]) -> u64 {
    match (operation, kernel) {
        ("crc32c", "tables") => {
            let sums = data.chunks(CHECKSUM_BLOCK_BYTES).zip(0_u32..);
            let sums = sums.map(|(block, number)| {
                let mut crc = CRC32C.digest();
                // The bytes of `SEED`.
                crc.update(&[0; 29]);
                crc.update(&number.to_le_bytes());
                crc.update(block);
                crc.finalize()
            });
            fingerprint(sums.collect::<Vec<_>>())
        }
        ("crc32c", _) => fingerprint(fragment_checksums(SEED, data).collect::<Vec<_>>()),
        ("crc32", "tables") => CRC32.checksum(data).into(),
        ("crc32", _) => crc_fast::checksum(CrcAlgorithm::Crc32IsoHdlc, data),
        ("crc64", "tables") => CRC64.checksum(data),
        ("crc64", _) => Crc64::of(data),
        ("sha1", "sha1") => fingerprint(&sha1::Sha1::digest(data)[..]),
        ("sha1", _) => fingerprint(digest(&SHA1_FOR_LEGACY_USE_ONLY, data).as_ref()),
        ("sha256", "sha2") => fingerprint(&sha2::Sha256::digest(data)[..]),
        ("sha256", _) => {
            let mut sha = Sha256::new();
            sha.update(data);
            fingerprint(sha.finish())
        }
        ("hmac-sha256", "hmac") => {
            let mac = Hmac::<sha2::Sha256>::new_from_slice(&KEY).expect("any length");
            fingerprint(&mac.chain_update(data).finalize().into_bytes()[..])
        }
        ("hmac-sha256", _) => {
            let key = aws_lc_rs::hmac::Key::new(aws_lc_rs::hmac::HMAC_SHA256, &KEY);
            fingerprint(aws_lc_rs::hmac::sign(&key, data).as_ref())
        }
        _ => panic!("unknown operation {operation}"),
    }
}
