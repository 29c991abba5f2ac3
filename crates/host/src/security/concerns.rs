//! The problems that a process reports about its certificates and its settings.

use std::time::{Duration, UNIX_EPOCH};

use enfilade_crypto::tls::certificate::{Certificate, expiry_of};
use serde::{Deserialize, Serialize};

use super::Security;
use super::overrides::host_of;
use crate::settings::tls::name_setting;

/// A certificate is reported for this long before it expires. Automatic renewal of one that is
/// valid for 90 days comes earlier.
const NOTICE: Duration = Duration::from_hours(21 * 24);

/// The same for the authority, whose replacement involves every client.
const AUTHORITY_NOTICE: Duration = Duration::from_hours(180 * 24);

/// The kind of a concern.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Concern {
    /// Clients refuse a certificate that is served.
    CertificateInvalid,
    CertificateExpiring,
    /// A setting or a file is not in effect, or not for all that it is meant for.
    Unapplied,
    Overridden,
}

impl Security {
    /// Checks everything anew at the Unix time `now`. The texts name no process, so that those of
    /// several can be merged.
    pub fn concerns(&self, now: Duration) -> Vec<(Concern, String)> {
        let (tls, settings) = (self.ingress.tls(), self.settings());
        let mut found = Vec::new();
        if let Some(files) = tls.files() {
            let name = format!("the certificate {}", files.certificate_file().display());
            found.extend(self.judge(&name, &files.certificate(), now));
            let kept = |error| {
                format!(
                    "the previous certificate stays in use: {}",
                    name_setting(&error)
                )
            };
            found.extend(
                files
                    .refusal()
                    .map(|error| (Concern::Unapplied, kept(error))),
            );
        }
        if let Some(shared) = tls.shared() {
            found.extend(self.judge(
                "the certificate of `enfilade security certificate`",
                &shared,
                now,
            ));
        }
        let newest = settings.authorities.last();
        let expiry = newest.and_then(|authority| expiry_of(&authority.pair.chain));
        if let Some(expiry) = expiry.filter(|expiry| *expiry < now + AUTHORITY_NOTICE) {
            let text = format!(
                "the certificate authority expires on {}: run `enfilade security rotate-ca`",
                day(expiry)
            );
            found.push((Concern::CertificateExpiring, text));
        }
        let faults = self.state.lock().faults.clone();
        found.extend(faults.into_iter().map(|text| (Concern::Unapplied, text)));
        // Below level 5, the cluster has no settings, and never an authority.
        let conflicts = newest.map_or_default(|_| self.overrides.conflicts(&settings));
        found.extend(
            conflicts
                .into_iter()
                .map(|text| (Concern::Overridden, text)),
        );
        found
    }

    fn judge(
        &self,
        name: &str,
        certificate: &Certificate,
        now: Duration,
    ) -> Vec<(Concern, String)> {
        if let Err(cause) = certificate.check(now) {
            let text = format!("clients refuse {name}, because {cause}; replace it");
            return vec![(Concern::CertificateInvalid, text)];
        }
        let mut found = Vec::new();
        if certificate.expiry() < now + NOTICE {
            let text = format!(
                "{name} expires on {}; replace it",
                day(certificate.expiry())
            );
            found.push((Concern::CertificateExpiring, text));
        }
        if let Some(domain) = self.ingress.rules().domain.as_deref().map(host_of)
            && certificate.covers(domain)
            && !certificate.covers(&format!("bucket.{domain}"))
        {
            let text = format!(
                "{name} covers the domain {domain}, but not *.{domain}, which virtual-hosted-style \
                 requests need"
            );
            found.push((Concern::Unapplied, text));
        }
        found
    }
}

/// The date of a Unix time.
fn day(time: Duration) -> String {
    let mut text = humantime::format_rfc3339_seconds(UNIX_EPOCH + time).to_string();
    text.truncate("YYYY-MM-DD".len());
    text
}
