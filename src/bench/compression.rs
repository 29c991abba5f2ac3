//! `enfilade bench compression`: the cost of compression for incompressible bodies and for text.

use std::hint::black_box;

use anyhow::{Context, Result, ensure};
use enfilade_gateway::compression::bench::{compress, decompress, probe};
use enfilade_gateway::digest::crc::Crc;
use enfilade_gateway::digest::kernel::{BLOCK, Kernel, Lane, START};
use enfilade_placement::units::ByteSize;
use enfilade_storage_node::erasure::Codec;
use serde::Serialize;

use super::{Candidate, measure, noise, table};
use crate::bench::args::BenchCompressionArgs;

/// The sizes of the bodies. Below them, the cost of a write is mostly that of its request.
const SIZES: [usize; 4] = [64 << 10, 256 << 10, 1 << 20, 10 << 20];

/// The data of one stripe at 4+2.
const STRIPE_LEN: usize = 256 << 10;

/// The results for one size of body. Rates are in GB/s (10^9 client bytes) per core.
#[derive(Debug, Serialize)]
struct Row {
    bytes: usize,
    /// The computation of a write: one copy, MD5, CRC-64 and 4+2 parity.
    write: f64,
    /// The CPU time of the probe of an incompressible body, in percent of that computation.
    probe_percent: f64,
    /// The following figures are for log lines.
    compress: f64,
    decompress: f64,
    ratio: f64,
}

/// Measures, and prints.
///
/// # Errors
/// When the clock of the thread cannot be read.
pub(crate) fn run(args: &BenchCompressionArgs) -> Result<()> {
    let rows = SIZES.map(|bytes| measure_size(bytes, args.rounds));
    let rows = rows.into_iter().collect::<Result<Vec<_>>>()?;
    match args.json {
        true => println!("{}", serde_json::to_string_pretty(&rows)?),
        false => print!("{}", text(&rows)),
    }
    Ok(())
}

fn measure_size(bytes: usize, rounds: u32) -> Result<Row> {
    let (random, lines) = (noise(bytes, 1), log_lines(bytes));
    let (stored, mut window) = (compress(&lines), Vec::new());
    let mut candidates = [
        write(&random)?,
        Candidate::new(bytes, || {
            ensure!(
                !probe(black_box(&random), &mut window),
                "the probe accepted random bytes"
            );
            Ok(())
        }),
        Candidate::new(bytes, || {
            black_box(compress(black_box(&lines)));
            Ok(())
        }),
        Candidate::new(bytes, || {
            decompress(black_box(&stored), bytes).context("failed to decompress the text")
        }),
    ];
    let rates = measure(&mut candidates, rounds)?;
    Ok(Row {
        bytes,
        write: rates[0],
        probe_percent: 100.0 * rates[0] / rates[1],
        compress: rates[2],
        decompress: rates[3],
        ratio: bytes as f64 / stored.len() as f64,
    })
}

/// The computation that a gateway spends on one body without compression.
fn write(body: &[u8]) -> Result<Candidate<'_>> {
    let (codec, mut stripe) = (Codec::new(4, 2)?, Vec::new());
    let mut parity = vec![0; body.len().min(STRIPE_LEN) / 2];
    Ok(Candidate::new(body.len(), move || {
        let mut words = START;
        for data in body.chunks(STRIPE_LEN) {
            stripe.clear();
            stripe.extend_from_slice(data);
            let (words, blocks) = (&mut words, stripe.as_chunks::<BLOCK>().0);
            Kernel::Single.compress(&mut [Lane { words, blocks }]);
            black_box(Crc::Crc64Nvme.of_bytes(&stripe));
            let data: Vec<&[u8]> = stripe.chunks(data.len() / 4).collect();
            let mut parity: Vec<&mut [u8]> = parity.chunks_mut(data[0].len()).collect();
            codec.encode(&data, &mut parity)?;
        }
        black_box(words);
        Ok(())
    }))
}

/// Lines like those of an access log.
fn log_lines(len: usize) -> Vec<u8> {
    let line = |it: &[u8; 4]| {
        let (host, key, time) = (it[0], u16::from_le_bytes([it[1], it[2]]), it[3]);
        format!("10.0.0.{host} GET /bucket/photos/{key}.jpg 200 took {time} ms\n")
    };
    let noise = noise(len / 8, 2);
    let lines: String = noise.as_chunks().0.iter().map(line).collect();
    lines.as_bytes()[..len].to_vec()
}

fn text(rows: &[Row]) -> String {
    let headings = ["body", "probe", "write", "compress", "decompress", "ratio"];
    let rows = rows.iter().map(|row| {
        let figures = [row.write, row.compress, row.decompress, row.ratio];
        let size = ByteSize::bytes(row.bytes as u64).to_string();
        let labels = [size, format!("+{:.1} %", row.probe_percent)];
        let figures = figures.map(|figure| format!("{figure:.2}"));
        labels.into_iter().chain(figures).collect()
    });
    format!(
        "probe: CPU time that compression adds to the write of an incompressible body\n\
         write: copy, MD5, CRC-64 and 4+2 parity, without network and drives; GB/s per core\n\
         compress, decompress, ratio: for log lines; GB/s per core\n\n{}",
        table(&headings, &rows.collect::<Vec<_>>())
    )
}
