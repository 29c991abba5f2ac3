//! The devices of this process's drives as metrics.

use enfilade_host::hardware::{Device, DeviceHealth, predicts_failure};
use enfilade_placement::{DriveState, Topology};
use prometheus::proto::MetricFamily;

use super::local::LocalDevices;
use crate::status::metrics::Gauges;

/// The identity and the health of each device. A replaced drive has no series.
pub(crate) fn gather(
    mut devices: LocalDevices,
    topology: &Topology,
) -> prometheus::Result<Vec<MetricFamily>> {
    let is_replaced =
        |id| (topology.drives.get(&id)).is_some_and(|it| it.state == DriveState::Replaced);
    devices.retain(|id, _| !is_replaced(*id));
    let gauges = Gauges::default();
    let info = gauges.family(
        "enfilade_drive_info",
        "Identity and bay of the device of a drive; the value is always 1",
        &["drive", "serial", "model", "firmware", "transport", "bay"],
    )?;
    let mut logs = Vec::new();
    for (id, device) in &devices {
        let Device {
            serial,
            model,
            firmware,
            transport,
            bay,
            ..
        } = &device.hardware;
        let labels = [
            &Some(id.to_string()),
            serial,
            model,
            firmware,
            transport,
            bay,
        ];
        let labels = labels.map(|label| label.clone().unwrap_or_else(|| "unknown".to_owned()));
        info.with_label_values(&labels).set(1.0);
        logs.extend(device.health.map(|health| (id.to_string(), health)));
    }
    let export = |name, help, value: fn(&DeviceHealth) -> f64| {
        let values = logs.iter().map(|(id, log)| (id.as_str(), value(log)));
        gauges.by(name, help, "drive", values)
    };
    export(
        "enfilade_drive_critical_warning",
        "Bits of the NVMe critical warning of a drive",
        |log| log.critical_warning.into(),
    )?;
    export(
        "enfilade_drive_predicts_failure",
        "1 while a drive predicts its failure",
        |log| u8::from(predicts_failure(log.critical_warning)).into(),
    )?;
    export(
        "enfilade_drive_wear_ratio",
        "Share of the rated endurance of a drive that is used",
        |log| f64::from(log.wear_percent) / 100.0,
    )?;
    export(
        "enfilade_drive_spare_ratio",
        "Share of the spare blocks of a drive that is left",
        |log| f64::from(log.spare_percent) / 100.0,
    )?;
    export(
        "enfilade_drive_temperature_celsius",
        "Composite temperature of a drive",
        |log| log.temperature_celsius.into(),
    )?;
    export(
        "enfilade_drive_media_errors",
        "Unrecovered media errors during the life of a drive",
        |log| log.media_errors as f64,
    )?;
    Ok(gauges.0.gather())
}
