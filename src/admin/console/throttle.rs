//! Limits the rate of failed logins.
//!
//! Failures count against the pair of a client's network and a user. A stranger therefore delays
//! neither that user's logins from elsewhere, nor other users behind the same proxy.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv6Addr};
use std::time::Duration;

use parking_lot::Mutex;

/// The failures that are allowed in quick succession.
const BURST: u32 = 10;

/// One failure is forgotten in this time, which is also the longest wait.
const INTERVAL: Duration = Duration::from_secs(6);

/// The most sources with recent failures. A further one replaces the source that has the fewest.
const SOURCES_MAX: usize = 4096;

/// The origin and the target of login attempts.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(crate) struct Source {
    network: Option<IpAddr>,
    principal: Option<String>,
}

impl Source {
    /// All unknown access keys have no principal, so that invented keys cannot fill the table.
    pub(crate) fn new(peer: Option<IpAddr>, principal: Option<&str>) -> Self {
        let network = peer.map(|peer| match peer.to_canonical() {
            // An IPv6 host can choose any address in its /64.
            IpAddr::V6(ip) => Ipv6Addr::from_bits(ip.to_bits() & (u128::MAX << 64)).into(),
            ip @ IpAddr::V4(_) => ip,
        });
        Self {
            network,
            principal: principal.map(str::to_owned),
        }
    }
}

/// The recent failed logins of a process.
#[derive(Default)]
pub(crate) struct Throttle {
    /// The time at which all failures of a source will have been forgotten.
    forgotten: Mutex<HashMap<Source, Duration>>,
}

impl Throttle {
    /// Admits an attempt, and counts it if it has failed.
    ///
    /// # Errors
    /// The time to wait, if the source has failed too often. The caller must then not reveal
    /// whether the attempt was right. Such an attempt does not extend the wait.
    pub(crate) fn admit(
        &self,
        source: Source,
        failed: bool,
        now: Duration,
    ) -> Result<(), Duration> {
        let mut forgotten = self.forgotten.lock();
        let until = forgotten.get(&source).map_or(now, |time| now.max(*time));
        let wait = until.saturating_sub(now + INTERVAL * (BURST - 1));
        if !wait.is_zero() {
            return Err(wait);
        }
        if failed {
            if forgotten.len() >= SOURCES_MAX && !forgotten.contains_key(&source) {
                let mildest = forgotten.iter().min_by_key(|(_, time)| **time);
                if let Some(mildest) = mildest.map(|(source, _)| source.clone()) {
                    forgotten.remove(&mildest);
                }
            }
            forgotten.insert(source, until + INTERVAL);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    fn source(peer: &str) -> Source {
        Source::new(peer.parse().ok(), Some("root"))
    }

    fn exhausted(peer: &str) -> Throttle {
        let throttle = Throttle::default();
        for _ in 0..BURST {
            assert_eq!(throttle.admit(source(peer), true, Duration::ZERO), Ok(()));
        }
        throttle
    }

    #[test]
    fn a_burst_is_followed_by_one_failure_per_interval() {
        let throttle = exhausted("192.0.2.1");
        let admit = |failed, now| throttle.admit(source("192.0.2.1"), failed, now);
        for failed in [true, false, true] {
            assert_eq!(admit(failed, Duration::ZERO), Err(INTERVAL));
        }
        assert_eq!(admit(false, INTERVAL), Ok(()));
        assert_eq!(admit(true, INTERVAL), Ok(()));
        assert_eq!(admit(true, INTERVAL), Err(INTERVAL));
    }

    #[test]
    fn a_host_cannot_escape_by_changing_its_address() {
        for (first, second, is_same) in [
            ("2001:db8::1", "2001:db8::2", true),
            ("2001:db8::1", "2001:db8:0:1::1", false),
            ("192.0.2.1", "::ffff:192.0.2.1", true),
            ("::ffff:192.0.2.1", "::ffff:192.0.2.2", false),
        ] {
            let admitted = exhausted(first).admit(source(second), true, Duration::ZERO);
            assert_eq!(admitted.is_err(), is_same, "{first} {second}");
        }
    }

    #[test]
    fn a_flood_of_sources_is_bounded_and_releases_no_offender() {
        let throttle = exhausted("192.0.2.1");
        for number in 0..u32::try_from(SOURCES_MAX + 100).unwrap() {
            let other = Source::new(Some(Ipv4Addr::from_bits(number).into()), None);
            assert_eq!(throttle.admit(other, true, Duration::ZERO), Ok(()));
        }
        assert_eq!(throttle.forgotten.lock().len(), SOURCES_MAX);
        let again = throttle.admit(source("192.0.2.1"), true, Duration::ZERO);
        assert_eq!(again, Err(INTERVAL));
    }
}
