//! Collects the inputs of the status.

use std::time::Duration;

use anyhow::Result;
use enfilade_meta::api::MetadataClient;
use enfilade_meta::api::clocks::ClockReadings;
use enfilade_placement::durability::Hardware;
use enfilade_placement::{Topology, Volume};

use super::stripes;
use super::tally::Tally;
use crate::local::LocalDrives;
use crate::model;
use crate::status::inspect::Inspector;
use crate::status::unreported::UnreportedDrives;
use crate::status::{self, Facts};

/// The page size for volumes, and the number of ledger rows that the status reads.
const PAGE: usize = 1000;

/// The maximum number of volume scans. A scan is repeated if a drive was added during it.
const SCAN_ATTEMPTS: usize = 3;

/// Samples of the heartbeats, and the pause between them: together two heartbeat intervals.
const SAMPLES: usize = 10;
const SAMPLE_PAUSE: Duration = Duration::from_millis(230);

/// A table with this many sealed volumes is read in a few milliseconds.
pub(crate) const FEW_VOLUMES: u64 = 2000;

/// The level of detail for volumes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Volumes {
    /// Totals only; one page of volumes is in memory at a time.
    Sums,
    /// Like `Sums` up to [`FEW_VOLUMES`], and no totals beyond.
    SumsIfFew,
    /// Totals and every volume.
    All,
}

/// Queries the metadata service, and also the processes if `inspector` is set.
///
/// # Errors
/// When the metadata service is unavailable.
pub(crate) async fn gather(
    metadata: &dyn MetadataClient,
    processes: &[model::Process],
    wanted: Volumes,
    inspector: Option<(&Inspector, &LocalDrives)>,
) -> Result<Facts> {
    let root = async {
        let mut facts = Facts {
            view: metadata.watch(0, Duration::ZERO).await?,
            ..Facts::default()
        };
        if let Some((inspector, local)) = inspector {
            let view = status::without_ended(&facts.view, processes);
            facts.inspection = inspector.inspect(local, metadata, &view).await;
            compare_drives(metadata, processes, &mut facts).await?;
        } else {
            facts.reports = metadata.drive_reports().await?;
        }
        (facts.ledger_volumes, facts.ledger) = stripes::read(metadata, PAGE).await?;
        facts.roles = metadata.roles().await?;
        count_volumes(metadata, processes, wanted, &mut facts).await?;
        anyhow::Ok(facts)
    };
    let clocks = async {
        match inspector {
            Some(_) => metadata.clocks(None).await,
            None => Ok(ClockReadings::new()),
        }
    };
    // An unresponsive replica delays these two by a timeout, so the rest runs concurrently.
    let (groups, clocks, facts) = tokio::join!(metadata.groups(), clocks, root);
    Ok(Facts {
        groups: groups?,
        clocks: clocks?,
        ..facts?
    })
}

/// Reads the heartbeats, repeatedly while they leave out a drive: a new leader or a node that has
/// just attached a drive needs one more heartbeat.
async fn compare_drives(
    metadata: &dyn MetadataClient,
    processes: &[model::Process],
    facts: &mut Facts,
) -> Result<()> {
    let mut samples = Vec::new();
    loop {
        facts.view = metadata.watch(0, Duration::ZERO).await?;
        facts.reports = metadata.drive_reports().await?;
        samples.push(facts.reports.clone());
        let view = status::without_ended(&facts.view, processes);
        facts.unreported =
            UnreportedDrives::find(&view.topology, &samples, &facts.inspection.served);
        if facts.unreported.drives.is_empty() || samples.len() == SAMPLES {
            return Ok(());
        }
        tokio::time::sleep(SAMPLE_PAUSE).await;
    }
}

/// The totals over all volumes, which are also passed to `keep`.
pub(super) async fn scan(
    metadata: &dyn MetadataClient,
    topology: &Topology,
    hardware: &Hardware,
    mut keep: impl FnMut(Vec<Volume>) + Send,
) -> Result<Tally> {
    let (mut tally, mut after) = (Tally::default(), None);
    loop {
        let page = metadata.all_volumes(after, PAGE).await?;
        let Some(last) = page.last() else {
            return Ok(tally);
        };
        after = Some(last.id);
        for volume in &page {
            tally.add(topology, hardware, volume);
        }
        keep(page);
    }
}

async fn count_volumes(
    metadata: &dyn MetadataClient,
    processes: &[model::Process],
    wanted: Volumes,
    facts: &mut Facts,
) -> Result<()> {
    if wanted == Volumes::SumsIfFew && facts.view.sealed_volumes > FEW_VOLUMES {
        return Ok(());
    }
    let hardware = facts.inspection.hardware();
    for _ in 0..SCAN_ATTEMPTS {
        let mut volumes = Vec::new();
        let keep = |page| {
            if wanted == Volumes::All {
                volumes.extend(page);
            }
        };
        let effective = status::present_state(&facts.view, &facts.unreported, processes);
        let tally = scan(metadata, &effective.topology, &hardware, keep).await?;
        drop(effective);
        (facts.tally, facts.volumes) = (tally, volumes);
        if facts.tally.is_known(&facts.view.topology) {
            break;
        }
        // A drive was added during the scan.
        facts.view = metadata.watch(0, Duration::ZERO).await?;
    }
    Ok(())
}
