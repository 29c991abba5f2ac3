//! Declares the metric of refused writes.

use prometheus::{IntCounterVec, Opts, Registry};

/// Registers the counter of refusals by scope and resource, with all of its series at zero.
pub(super) fn refusals(registry: &Registry) -> prometheus::Result<IntCounterVec> {
    let options = Opts::new(
        "enfilade_gateway_quota_refusals_total",
        "Writes refused because they would exceed a quota.",
    );
    let refusals = IntCounterVec::new(options, &["scope", "resource"])?;
    registry.register(Box::new(refusals.clone()))?;
    for scope in ["bucket", "user"] {
        for resource in ["bytes", "objects"] {
            refusals.with_label_values(&[scope, resource]);
        }
    }
    Ok(refusals)
}
