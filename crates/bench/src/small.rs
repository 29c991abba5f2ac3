//! `enfilade-bench small`: the cost of small blobs in the full and the shortened code, which
//! determines the threshold between the two (PROTOCOLS 17).
//!
//! Each member is a drive with its own folder and committer, like a separate device. Blobs are
//! encoded, appended and read back as by a gateway and its nodes, but without the network.

mod drives;

use std::path::PathBuf;

use anyhow::{Context as _, Result};
use clap::Args;
use enfilade_meta::api::record::Layout;
use enfilade_placement::Profile;
use enfilade_storage_node::api::shape::Shape;
use serde::Serialize;

use self::drives::{Cost, Drives};
use enfilade_load::table;

/// Writer counts: a single writer, and enough to share commit groups.
const WRITERS: [u32; 2] = [1, 16];

/// One line of the result.
#[derive(Debug, Serialize)]
struct Line {
    profile: String,
    layout: &'static str,
    /// Bytes of a blob.
    blob: u32,
    /// The drives that store part of a blob, and the drives that a full read uses.
    drives: usize,
    read_drives: usize,
    /// The cost with one writer, and with concurrent writers.
    alone: Cost,
    together: Cost,
}

/// Flags of `enfilade-bench small`.
#[derive(Debug, Clone, Args)]
pub(crate) struct BenchSmallArgs {
    /// Directory on the drive to test; a temporary subdirectory is created in it.
    #[arg(value_name = "DIR")]
    pub(crate) folder: PathBuf,
    /// Erasure codes to measure, as data+parity fragments.
    #[arg(long, value_name = "K+M", num_args = 1.., default_values = ["4+2", "8+3"])]
    pub(crate) profile: Vec<Profile>,
    /// Blob sizes in KiB, up to the fragment size.
    #[arg(long, value_name = "KIB", num_args = 1..,
          default_values = ["4", "16", "24", "32", "48", "64"],
          value_parser = clap::value_parser!(u32).range(1..=64))]
    pub(crate) kib: Vec<u32>,
    /// Number of blobs of each size.
    #[arg(long, value_name = "N", default_value_t = 320,
          value_parser = clap::value_parser!(u32).range(16..=100_000))]
    pub(crate) blobs: u32,
    /// Prints JSON.
    #[arg(long)]
    pub(crate) json: bool,
}

/// Measures, and prints.
///
/// # Errors
/// When the folder cannot be used.
pub(crate) fn run(args: &BenchSmallArgs) -> Result<()> {
    let folder = tempfile_in(&args.folder)?;
    let measured = measure(args, &folder);
    let removed = std::fs::remove_dir_all(&folder);
    let lines = measured?;
    removed.with_context(|| format!("cannot remove {}", folder.display()))?;
    if args.json {
        println!("{}", serde_json::to_string_pretty(&lines)?);
    } else {
        print!("{}", text(&lines, args.blobs));
    }
    Ok(())
}

fn tempfile_in(folder: &std::path::Path) -> Result<std::path::PathBuf> {
    let path = folder.join(format!("enfilade-bench-small-{}", std::process::id()));
    std::fs::create_dir(&path).with_context(|| format!("cannot create {}", path.display()))?;
    Ok(path)
}

fn measure(args: &BenchSmallArgs, folder: &std::path::Path) -> Result<Vec<Line>> {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()?;
    let mut lines = Vec::new();
    for &profile in &args.profile {
        for &kib in &args.kib {
            for layout in [Layout::Shortened, Layout::Full] {
                let blob = kib * 1024;
                let cost = |writers| {
                    let drives = Drives::create(folder, profile)?;
                    let cost = drives.cost(&runtime, layout, blob, (writers, args.blobs));
                    drives.remove(&runtime)?;
                    cost
                };
                lines.push(line(profile, layout, blob, WRITERS.map(cost))?);
            }
        }
    }
    Ok(lines)
}

fn line(
    profile: Profile,
    layout: Layout,
    blob: u32,
    [alone, together]: [Result<Cost>; 2],
) -> Result<Line> {
    let shape = drives::shape(0, profile, layout);
    Ok(Line {
        profile: profile.to_string(),
        layout: name(layout),
        blob,
        drives: shape.stored().count(),
        read_drives: read_drives(shape, blob),
        alone: alone?,
        together: together?,
    })
}

fn name(layout: Layout) -> &'static str {
    match layout {
        Layout::Full => "full",
        Layout::Shortened => "shortened",
    }
}

/// The drives that hold the bytes of a blob of one stripe.
fn read_drives(shape: Shape, blob: u32) -> usize {
    shape
        .fragments_of(shape.unit_for(u64::from(blob)), 0..blob)
        .count()
}

/// One row per size and layout, grouped by profile and size.
fn text(lines: &[Line], blobs: u32) -> String {
    let row = |line: &Line| {
        let of_blob = |bytes: f64| format!("{:.2}", bytes / f64::from(line.blob));
        let micros = |micros: f64| format!("{micros:.0}");
        let mut row = vec![
            line.profile.clone(),
            line.layout.to_owned(),
            (line.blob / 1024).to_string(),
            line.drives.to_string(),
            line.read_drives.to_string(),
        ];
        for cost in [&line.alone, &line.together] {
            row.extend([
                of_blob(cost.bytes),
                format!("{:.2}", cost.syncs),
                micros(cost.put_micros),
                micros(cost.get_micros),
            ]);
        }
        row
    };
    let rows: Vec<Vec<String>> = lines.iter().map(row).collect();
    let headings = [
        "profile",
        "layout",
        "KiB",
        "drives",
        "read",
        "bytes x",
        "syncs",
        "put µs",
        "get µs",
        "16: bytes x",
        "syncs",
        "put µs",
        "get µs",
    ];
    format!(
        "per blob: drives written and drives read; then, for 1 and for 16 concurrent writers, \
         space amplification, syncs, and process CPU time to write and to read; {blobs} blobs per \
         row\n\n{}",
        table(&headings, &rows)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shortened_blob_takes_half_the_drives_and_is_read_from_one() {
        let folder = tempfile::tempdir().expect("a folder");
        let args = BenchSmallArgs {
            folder: folder.path().to_owned(),
            profile: vec![Profile::new(4, 2).expect("a profile")],
            kib: vec![32],
            blobs: 16,
            json: false,
        };
        let lines = measure(&args, folder.path()).expect("it runs");
        let [short, full] = lines.as_slice() else {
            panic!("two layouts: {lines:?}");
        };
        assert_eq!((short.drives, short.read_drives), (3, 1));
        assert_eq!((full.drives, full.read_drives), (6, 4));
        assert!(short.alone.bytes > full.alone.bytes);
        // A writer that waits shares its syncs with nobody.
        assert!((short.alone.syncs - 3.0).abs() < 0.01, "{short:?}");
        assert!((full.alone.syncs - 6.0).abs() < 0.01, "{full:?}");
        assert!(full.together.syncs < 6.0, "{full:?}");
        let text = text(&lines, args.blobs);
        assert_eq!(text.lines().count(), 5, "{text}");
    }
}
