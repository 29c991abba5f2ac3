//! Reports quotas that are nearly used up, in `status` and in the metrics.

pub(super) mod metrics;

use enfilade_host::plural::counted;

use crate::model::quotas::Quota;

/// The usage, in percent, from which `status` warns.
const WARNING_PERCENT: u128 = 90;

/// One warning about all quotas that are nearly used up.
pub(super) fn warning(quotas: &[Quota]) -> Option<String> {
    let is_near = |quota: &&Quota| quota.percent() >= WARNING_PERCENT;
    let count = quotas.iter().filter(is_near).count();
    (count > 0).then(|| {
        let quotas = counted(count, "quota is", "quotas are");
        format!("{quotas} at least {WARNING_PERCENT} % used: see `enfilade quota list`")
    })
}
