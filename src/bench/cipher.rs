//! `enfilade bench cipher`: throughput of the AEADs, without any framing.
//!
//! `openssl speed` cannot stand in for it: the system's OpenSSL may lack kernels that AWS-LC has.

use std::hint::black_box;

use anyhow::{Result, anyhow};
use aws_lc_rs::aead::{self, Aad, Algorithm, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use serde::Serialize;

use super::{Candidate, measure, noise, table};
use crate::bench::args::BenchCipherArgs;

/// The content of a full TLS record.
const RECORD_LEN: usize = 16 << 10;

/// The JSON output.
#[derive(Debug, Serialize)]
struct Report {
    rates: Vec<Rates>,
}

/// Throughput per core, in GB/s (10^9 bytes).
#[derive(Debug, Serialize)]
struct Rates {
    cipher: &'static str,
    encrypt: f64,
    decrypt: f64,
}

/// Measures, and prints.
///
/// # Errors
/// When the clock of the thread cannot be read.
pub(crate) fn run(args: &BenchCipherArgs) -> Result<()> {
    let mut rates = Vec::new();
    for (cipher, algorithm) in [
        ("aes-128-gcm", &aead::AES_128_GCM),
        ("aes-256-gcm", &aead::AES_256_GCM),
        ("chacha20-poly1305", &aead::CHACHA20_POLY1305),
    ] {
        let measured = measure_cipher(algorithm, args.rounds)?;
        rates.push(Rates {
            cipher,
            encrypt: measured[0],
            decrypt: measured[1],
        });
    }
    if args.json {
        println!("{}", serde_json::to_string_pretty(&Report { rates })?);
        return Ok(());
    }
    let rows = rates.iter().flat_map(|rates| {
        let row = |way: &str, rate| vec![rates.cipher.into(), way.into(), format!("{rate:.2}")];
        [row("encrypt", rates.encrypt), row("decrypt", rates.decrypt)]
    });
    let rows: Vec<_> = rows.collect();
    let headings = ["cipher", "operation", "GB/s per core"];
    print!("{}", table(&headings, &rows));
    Ok(())
}

/// The rates of encryption and of decryption.
fn measure_cipher(algorithm: &'static Algorithm, rounds: u32) -> Result<Vec<f64>> {
    let failed = |_| anyhow!("the cipher {algorithm:?} failed");
    let key = UnboundKey::new(algorithm, &noise(algorithm.key_len(), 0)).map_err(failed)?;
    let key = LessSafeKey::new(key);
    // The key protects nothing, so the nonce may repeat.
    let nonce = || Nonce::assume_unique_for_key([0; NONCE_LEN]);
    let seal = |bytes: &mut [u8]| key.seal_in_place_separate_tag(nonce(), Aad::empty(), bytes);
    let mut sealed = noise(RECORD_LEN, 1);
    let tag = seal(&mut sealed).map_err(failed)?;
    let (mut plain, mut opened) = (sealed.clone(), sealed.clone());
    let mut candidates = [
        Candidate::new(RECORD_LEN, || {
            seal(black_box(&mut plain)).map(drop).map_err(failed)
        }),
        Candidate::new(RECORD_LEN, || {
            let out = black_box(&mut opened);
            let result =
                key.open_separate_gather(nonce(), Aad::empty(), &sealed, tag.as_ref(), out);
            result.map_err(failed)
        }),
    ];
    measure(&mut candidates, rounds)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_directions_get_a_rate() {
        let rates = measure_cipher(&aead::AES_128_GCM, 1).unwrap();
        assert!(matches!(rates[..], [encrypt, decrypt] if encrypt > 0.0 && decrypt > 0.0));
    }
}
