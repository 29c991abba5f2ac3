//! The fullest quotas as gauges. They are built anew for each scrape, so their number is bounded.

use std::cmp::Reverse;

use prometheus::proto::MetricFamily;
use prometheus::{GaugeVec, Opts, Registry};

use crate::model::quotas::Quota;
use crate::model::subject::SubjectName;

/// The number of quotas that are exported.
const EXPORTED: usize = 100;

/// The name under which the fullest user quota is exported if users must not be named. No user can
/// have it.
const FULLEST: &str = "(fullest)";

/// The quotas to export, the fullest first.
pub(crate) fn fullest(mut quotas: Vec<Quota>) -> Vec<Quota> {
    quotas.sort_by_key(|quota| Reverse(quota.percent()));
    quotas.truncate(EXPORTED);
    quotas
}

/// The limits and usage of the [`fullest`] quotas. A resource without a limit has no series.
pub(crate) fn gather(quotas: &[Quota], name_users: bool) -> prometheus::Result<Vec<MetricFamily>> {
    let registry = Registry::new();
    let family = |name: &str, help: &str| -> prometheus::Result<GaugeVec> {
        let family = GaugeVec::new(Opts::new(name, help), &["scope", "name"])?;
        registry.register(Box::new(family.clone()))?;
        Ok(family)
    };
    let bytes = [
        family(
            "enfilade_quota_limit_bytes",
            "Byte limits of the fullest quotas",
        )?,
        family(
            "enfilade_quota_used_bytes",
            "Bytes that count towards the fullest quotas",
        )?,
    ];
    let objects = [
        family(
            "enfilade_quota_limit_objects",
            "Object limits of the fullest quotas",
        )?,
        family(
            "enfilade_quota_used_objects",
            "Objects that count towards the fullest quotas",
        )?,
    ];
    let mut anonymous = Some(FULLEST);
    for quota in quotas {
        let name = match &quota.subject {
            SubjectName::User(_) if !name_users => anonymous.take(),
            subject => Some(subject.name()),
        };
        let Some(name) = name else { continue };
        let labels = [quota.subject.scope(), name];
        for ([limits, usages], limit, used) in [
            (&bytes, quota.bytes, quota.used_bytes),
            (&objects, quota.objects, quota.used_objects),
        ] {
            if let Some(limit) = limit {
                limits.with_label_values(&labels).set(limit as f64);
                usages.with_label_values(&labels).set(used as f64);
            }
        }
    }
    Ok(registry.gather())
}

#[cfg(test)]
mod tests {
    use prometheus::TextEncoder;

    use super::*;
    use crate::quotas::warning;

    #[test]
    fn the_fullest_quotas_are_exported_and_open_metrics_name_no_user() {
        let quota = |used_bytes: u64| Quota {
            subject: SubjectName::User(format!("user-{used_bytes}")),
            bytes: Some(200),
            objects: None,
            used_bytes,
            used_objects: 0,
            buckets: 1,
        };
        let all: Vec<_> = (0..=180).map(quota).collect();
        assert_eq!(warning(&all[..180]), None);
        assert!(warning(&all).unwrap().starts_with("1 quota is at least 90"));
        let exported = fullest(all);
        let text = |name_users| {
            let families = gather(&exported, name_users).unwrap();
            TextEncoder::new().encode_to_string(&families).unwrap()
        };
        assert_eq!(text(true).matches("name=\"user-").count(), 2 * EXPORTED);
        let open = text(false);
        assert!(open.contains("used_bytes{name=\"(fullest)\",scope=\"user\"} 180\n"));
        assert!(
            !open.contains("user-") && !open.contains("objects"),
            "{open}"
        );
    }
}
