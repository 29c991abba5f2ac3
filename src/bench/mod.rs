//! `enfilade bench`: microbenchmarks of this machine, and a load generator for S3.
//!
//! Single-threaded benchmarks use the thread's CPU time, so other load affects them only through
//! caches and memory. Candidates alternate in short turns and the median is reported, so noise
//! affects all of them equally.

pub(crate) mod args;
mod cipher;
mod codec;
mod compression;
mod digest;
mod drive;
mod meta;
mod s3;
mod small;

use std::time::Duration;

use anyhow::Result;
use comfy_table::{CellAlignment, Table, presets};
use enfilade_host::os;
use enfilade_load::noise;

use crate::bench::args::BenchCommand;

/// Runs a benchmark, and prints its results.
///
/// # Errors
/// When the benchmark cannot run.
pub(crate) fn run(command: BenchCommand) -> Result<()> {
    match command {
        BenchCommand::Cipher(args) => cipher::run(&args),
        BenchCommand::Codec(args) => codec::run(&args),
        BenchCommand::Compression(args) => compression::run(&args),
        BenchCommand::Digest(args) => digest::run(&args),
        BenchCommand::Drive(args) => drive::run(&args),
        BenchCommand::Meta(args) => meta::run(&args),
        BenchCommand::S3(args) => s3::run(&args),
        BenchCommand::Small(args) => small::run(&args),
    }
}

/// The minimum CPU time of one turn.
const TURN: Duration = Duration::from_millis(4);

/// One of several ways to do the same work.
struct Candidate<'a> {
    /// Bytes that one call works on.
    bytes: usize,
    call: Box<dyn FnMut() -> Result<()> + 'a>,
}

impl<'a> Candidate<'a> {
    fn new(bytes: usize, call: impl FnMut() -> Result<()> + 'a) -> Self {
        Self {
            bytes,
            call: Box::new(call),
        }
    }

    /// Runs one turn, and returns bytes per second of thread CPU time.
    fn turn(&mut self) -> Result<f64> {
        let begin = os::thread_cpu_time()?;
        let (mut calls, mut batch) = (0_usize, 1);
        loop {
            for _ in 0..batch {
                (self.call)()?;
            }
            calls += batch;
            let spent = os::thread_cpu_time()?.saturating_sub(begin);
            if spent >= TURN {
                return Ok((self.bytes * calls) as f64 / spent.as_secs_f64());
            }
            batch *= 2;
        }
    }
}

/// The median rate of each candidate, in GB/s per core.
fn measure(candidates: &mut [Candidate<'_>], rounds: u32) -> Result<Vec<f64>> {
    let mut rates = vec![Vec::new(); candidates.len()];
    for candidate in &mut *candidates {
        candidate.turn()?;
    }
    for _ in 0..rounds {
        for (candidate, rates) in candidates.iter_mut().zip(&mut rates) {
            rates.push(candidate.turn()? / 1e9);
        }
    }
    Ok(rates.into_iter().map(median).collect())
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied().unwrap_or_default()
}

/// Formats a table: the first two columns are left-aligned text, the others right-aligned numbers.
fn table(headings: &[&str], rows: &[Vec<String>]) -> String {
    let mut table = Table::new();
    table.load_style(presets::NOTHING).set_header(headings);
    table.add_rows(rows);
    for (index, column) in table.column_iter_mut().enumerate() {
        column.set_padding((0, 2));
        if index >= 2 {
            column.set_cell_alignment(CellAlignment::Right);
        }
    }
    format!("{}\n", table.trim_fmt())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_is_as_wide_as_its_cells() {
        let rows = [
            vec!["4+2".to_owned(), "scalar".to_owned(), "1.5".to_owned()],
            vec!["100+8".to_owned(), "avx2".to_owned(), "12.25".to_owned()],
        ];
        assert_eq!(
            table(&["profile", "kernel", "encode"], &rows),
            "profile  kernel  encode\n4+2      scalar     1.5\n100+8    avx2     12.25\n"
        );
    }

    #[test]
    fn every_candidate_gets_a_rate_and_an_error_ends_the_run() {
        let mut candidates = [
            Candidate::new(1000, || Ok(())),
            Candidate::new(1000, || {
                noise(2000, 1);
                Ok(())
            }),
        ];
        let rates = measure(&mut candidates, 3).expect("both run");
        assert!(rates[0] > rates[1] && rates[1] > 0.0, "{rates:?}");
        let mut refuses = [Candidate::new(1, || anyhow::bail!("no"))];
        assert!(measure(&mut refuses, 3).is_err());
    }
}
