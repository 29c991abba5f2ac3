//! The status as metrics. They are built anew for each scrape, so no series outlives its cause.

use enfilade_host::version::{VERSION, commit};
use prometheus::proto::MetricFamily;
use prometheus::{GaugeVec, Opts, Registry};

use super::{codes, word};
use crate::model::classes::ClassInfo;
use crate::model::{BlockedCause, Status};

/// Whether this process is ready, and the status of the cluster if this process exports it.
pub(crate) fn gather(
    ready: bool,
    status: Option<&Status>,
) -> prometheus::Result<Vec<MetricFamily>> {
    let gauges = Gauges::default();
    gauges.one(
        "enfilade_admin_ready",
        "1 while /health/ready returns 200",
        f64::from(u8::from(ready)),
    )?;
    let build = gauges.family(
        "enfilade_build_info",
        "Version and commit of the binary; the value is always 1",
        &["version", "commit"],
    )?;
    build.with_label_values(&[VERSION, commit()]).set(1.0);
    if let Some(status) = status {
        gauges.one(
            "enfilade_admin_healthy",
            "1 while the cluster is healthy",
            f64::from(u8::from(status.healthy)),
        )?;
        findings(&gauges, status)?;
        ports(&gauges, status)?;
        if status.metadata {
            gauges.one(
                "enfilade_admin_wrong_clocks",
                "Enclosures whose clock is over a minute from the time by which data expires",
                status.wrong_clocks.len() as f64,
            )?;
            redundancy(&gauges, status)?;
            drives(&gauges, status)?;
            classes(&gauges, status)?;
        }
    }
    Ok(gauges.0.gather())
}

/// Every code has a series, so that an absent one means missing data.
fn findings(gauges: &Gauges, status: &Status) -> prometheus::Result<()> {
    let family = gauges.family(
        "enfilade_admin_findings",
        "Findings of the status, by their code",
        &["code", "severity"],
    )?;
    for code in codes::OF_STATUS {
        let count = status.findings.iter().filter(|it| it.is(*code)).count();
        let labels = [code.name, &word(code.severity)];
        family.with_label_values(&labels).set(count as f64);
    }
    Ok(())
}

fn ports(gauges: &Gauges, status: &Status) -> prometheus::Result<()> {
    let ports = gauges.family(
        "enfilade_admin_unreachable_ports",
        "1 for each port of an enclosure that does not accept connections",
        &["enclosure", "port"],
    )?;
    for failed in &status.unreachable_ports {
        let labels = [failed.enclosure.to_string(), failed.port.to_string()];
        ports.with_label_values(&labels).set(1.0);
    }
    Ok(())
}

fn redundancy(gauges: &Gauges, status: &Status) -> prometheus::Result<()> {
    let volumes = &status.volumes;
    gauges.by(
        "enfilade_admin_volumes",
        "Volumes by remaining redundancy",
        "health",
        [
            ("whole", volumes.whole as f64),
            ("degraded", volumes.degraded as f64),
            ("at_risk", volumes.at_risk as f64),
            ("unreadable", volumes.unreadable as f64),
        ],
    )?;
    let survives = status.survives.unwrap_or_default();
    gauges.by(
        "enfilade_admin_tolerated_losses",
        "Further drives, enclosures or cut chains that every object survives",
        "domain",
        [
            ("drive", survives.drives as f64),
            ("enclosure", survives.enclosures as f64),
            ("chain", f64::from(u8::from(survives.chain_cut))),
        ],
    )?;
    gauges.one(
        "enfilade_admin_weakened_volumes",
        "Volumes with more members in one failure domain than the topology requires",
        volumes.weakened as f64,
    )?;
    gauges.one(
        "enfilade_admin_missing_shards",
        "Members of volumes that are vacant or absent",
        status.missing.shards as f64,
    )?;
    let blocked = |(cause, label): (BlockedCause, &'static str)| {
        let of_cause = status.missing.blocked.iter();
        let of_cause = of_cause.filter(|one| one.cause == cause);
        (label, of_cause.map(|one| one.shards).sum::<u64>() as f64)
    };
    gauges.by(
        "enfilade_admin_blocked_shards",
        "Missing shards that are not rebuilt until something changes",
        "cause",
        BlockedCause::ALL.map(blocked),
    )?;
    gauges.one(
        "enfilade_admin_ledger_rows",
        "Ranges of fragments that are known to be missing or corrupt",
        status.missing.ranges as f64,
    )?;
    gauges.one(
        "enfilade_admin_wrong_blobs",
        "Stored blobs that differ from what was written and cannot be repaired",
        status.drives.samples.unclear as f64,
    )
}

fn drives(gauges: &Gauges, status: &Status) -> prometheus::Result<()> {
    let states = status.drives.by_state.iter();
    gauges.by(
        "enfilade_admin_drives",
        "Drives by state",
        "state",
        states.map(|(state, count)| (state.as_str(), *count as f64)),
    )?;
    let space = status.space.unwrap_or_default();
    let stranded = status.stranded.as_ref().map_or(0, |one| one.bytes);
    gauges.by(
        "enfilade_admin_space_bytes",
        "Used, free, usable, stranded, reclaimable and retained space of the cluster",
        "kind",
        [
            ("used", space.used as f64),
            ("free", space.free as f64),
            ("usable", space.usable as f64),
            ("stranded", stranded as f64),
            ("reclaimable", space.reclaimable as f64),
            ("retained", space.retained as f64),
        ],
    )?;
    if let Some(growth) = status.growth {
        gauges.one(
            "enfilade_admin_next_enclosure_bytes",
            "Usable space that one more enclosure like the newest would add",
            growth.next_enclosure_bytes as f64,
        )?;
        let days = growth.days_until_full.map_or(f64::INFINITY, |it| it as f64);
        let family = gauges.family(
            "enfilade_admin_days_until_full",
            "Days until the usable space runs out; absent with too little history",
            &[],
        )?;
        if growth.bytes_per_day.is_some() {
            family.with_label_values::<&str>(&[]).set(days);
        }
    }
    gauges.one(
        "enfilade_admin_full",
        "1 while the cluster refuses writes for lack of space",
        f64::from(u8::from(status.full)),
    )
}

fn classes(gauges: &Gauges, status: &Status) -> prometheus::Result<()> {
    let export = |name, help, value: fn(&ClassInfo) -> f64| {
        let classes = status.classes.iter().filter(|class| !class.removed);
        let values = classes.map(|class| (class.name.as_str(), value(class)));
        gauges.by(name, help, "class", values)
    };
    export(
        "enfilade_class_intent_met",
        "1 while a storage class meets its intent and has a drive for every fragment",
        |class| f64::from(u8::from(class.meets_intent)),
    )?;
    export(
        "enfilade_class_writable",
        "1 while a storage class has enough drives and space to take writes",
        |class| f64::from(u8::from(class.writable)),
    )?;
    export(
        "enfilade_class_available_bytes",
        "Object bytes that can still be written to a storage class",
        |class| class.available_bytes as f64,
    )?;
    export(
        "enfilade_class_stored_bytes",
        "Upper bound on the object bytes in the volumes of a storage class",
        |class| class.stored_bytes as f64,
    )?;
    export(
        "enfilade_class_durability_nines",
        "Estimated annual durability of a storage class with full drives, in nines",
        |class| class.nines,
    )
}

/// The gauges of one scrape.
#[derive(Default)]
pub(crate) struct Gauges(pub(crate) Registry);

impl Gauges {
    pub(crate) fn family(
        &self,
        name: &str,
        help: &str,
        labels: &[&str],
    ) -> prometheus::Result<GaugeVec> {
        let family = GaugeVec::new(Opts::new(name, help), labels)?;
        self.0.register(Box::new(family.clone()))?;
        Ok(family)
    }

    fn one(&self, name: &str, help: &str, value: f64) -> prometheus::Result<()> {
        let family = self.family(name, help, &[])?;
        family.with_label_values::<&str>(&[]).set(value);
        Ok(())
    }

    pub(crate) fn by<'a>(
        &self,
        name: &str,
        help: &str,
        label: &str,
        values: impl IntoIterator<Item = (&'a str, f64)>,
    ) -> prometheus::Result<()> {
        let family = self.family(name, help, &[label])?;
        for (of, value) in values {
            family.with_label_values(&[of]).set(value);
        }
        Ok(())
    }
}
