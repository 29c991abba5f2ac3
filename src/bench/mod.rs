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
mod s3;

use std::time::Duration;

use anyhow::Result;
use enfilade_host::os;
use enfilade_load::noise;
use enfilade_load::table;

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
        BenchCommand::S3(args) => s3::run(&args),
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

#[cfg(test)]
mod tests {
    use super::*;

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
