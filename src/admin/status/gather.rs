//! Collects the inputs of the status.

use std::time::Duration;

use anyhow::Result;
use enfilade_core::api::MetadataClient;
use enfilade_placement::VolumeId;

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

/// The level of detail for volumes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Volumes {
    /// Totals only; one page of volumes is in memory at a time.
    Sums,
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
        facts.ledger = metadata.ledger(PAGE).await?;
        facts.roles = metadata.roles().await?;
        count_volumes(metadata, processes, wanted, &mut facts).await?;
        anyhow::Ok(facts)
    };
    // An unresponsive replica delays `groups` by a timeout, so the rest runs concurrently.
    let (groups, facts) = tokio::join!(metadata.groups(), root);
    Ok(Facts {
        groups: groups?,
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

async fn count_volumes(
    metadata: &dyn MetadataClient,
    processes: &[model::Process],
    wanted: Volumes,
    facts: &mut Facts,
) -> Result<()> {
    let hardware = facts.inspection.hardware();
    for _ in 0..SCAN_ATTEMPTS {
        (facts.tally, facts.volumes) = (Tally::default(), Vec::new());
        let effective = status::present_state(&facts.view, &facts.unreported, processes);
        let mut after: Option<VolumeId> = None;
        loop {
            let page = metadata.all_volumes(after, PAGE).await?;
            let Some(last) = page.last() else { break };
            after = Some(last.id);
            for volume in &page {
                facts.tally.add(&effective.topology, &hardware, volume);
            }
            if wanted == Volumes::All {
                facts.volumes.extend(page);
            }
        }
        drop(effective);
        if facts.tally.is_known(&facts.view.topology) {
            break;
        }
        // A drive was added during the scan.
        facts.view = metadata.watch(0, Duration::ZERO).await?;
    }
    Ok(())
}
