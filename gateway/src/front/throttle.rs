//! Limits the rate at which secrets can be guessed.
//!
//! Failures count against the pair of a client's network and a key, so a stranger delays neither
//! that key's use from elsewhere, nor other keys behind the same address. Beyond a burst, attempts
//! wait for their turn. Right ones wait too, or a quick answer would give them away, but a right
//! request is never refused. A flood thus gets one guess for each connection in the longest wait.

use std::collections::HashMap;
use std::hash::{BuildHasher as _, RandomState};
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use enfilade_meta::env::Clock;
use parking_lot::Mutex;

/// The most sources with recent failures. A further one replaces the source that has the fewest.
const SOURCES_MAX: usize = 4096;

/// The origin and the target of attempts.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct Source {
    network: Option<IpAddr>,
    principal: Option<String>,
}

impl Source {
    /// All unknown access keys have no principal, so that invented keys cannot fill the table.
    pub fn new(peer: Option<IpAddr>, principal: Option<&str>) -> Self {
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

/// The source that a connection has last authenticated as. It does not wait there again.
#[derive(Clone, Default)]
pub struct Proof(Arc<AtomicU64>);

/// The recent failed attempts of a process.
pub struct Throttle {
    /// The failures that are allowed in quick succession.
    burst: u32,
    /// One failure is forgotten in this time.
    interval: Duration,
    /// No attempt waits longer.
    wait_max: Duration,
    hasher: RandomState,
    /// The time at which all failures of a source will have been forgotten.
    forgotten: Mutex<HashMap<Source, Duration>>,
}

impl Throttle {
    /// The limit for people: ten failures, and then one in six seconds.
    pub fn of_logins() -> Self {
        Self {
            burst: 10,
            interval: Duration::from_secs(6),
            wait_max: Duration::ZERO,
            ..Self::of_requests()
        }
    }

    /// The limit for programs: twenty failures, and then ten a second.
    pub fn of_requests() -> Self {
        Self {
            burst: 20,
            interval: Duration::from_millis(100),
            wait_max: Duration::from_secs(5),
            hasher: RandomState::new(),
            forgotten: Mutex::default(),
        }
    }

    /// Waits until the outcome of an attempt by an address with a known key may be revealed.
    ///
    /// # Errors
    /// The time until the next turn, if the attempt has failed and had none.
    pub async fn pace(
        &self,
        clock: &dyn Clock,
        proof: &Proof,
        (peer, key): (Option<IpAddr>, Option<&str>),
        failed: bool,
    ) -> Result<(), Duration> {
        let digest = self.hasher.hash_one((peer, key)) | 1;
        if failed {
            proof.0.store(0, Ordering::Relaxed);
        } else if proof.0.load(Ordering::Relaxed) == digest {
            return Ok(());
        }
        let turn = self.admit(Source::new(peer, key), failed, clock.now());
        let wait = turn.unwrap_or(self.wait_max);
        if !wait.is_zero() {
            clock.sleep(wait).await;
        }
        if failed {
            return turn.map(drop);
        }
        proof.0.store(digest, Ordering::Relaxed);
        Ok(())
    }

    /// Admits an attempt, counts it if it has failed, and returns the time until its turn.
    ///
    /// # Errors
    /// The time to wait, if the source has failed too often. The caller must then not reveal
    /// whether the attempt was right. Such an attempt does not extend the wait.
    pub fn admit(&self, source: Source, failed: bool, now: Duration) -> Result<Duration, Duration> {
        let mut forgotten = self.forgotten.lock();
        let until = forgotten.get(&source).map_or(now, |time| now.max(*time));
        let wait = until.saturating_sub(now + self.interval * (self.burst - 1));
        if wait > self.wait_max {
            return Err(wait);
        }
        if failed {
            if forgotten.len() >= SOURCES_MAX && !forgotten.contains_key(&source) {
                let mildest = forgotten.iter().min_by_key(|(_, time)| **time);
                if let Some(mildest) = mildest.map(|(source, _)| source.clone()) {
                    forgotten.remove(&mildest);
                }
            }
            forgotten.insert(source, until + self.interval);
        }
        Ok(wait)
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use enfilade_meta::env::Env;
    use futures::future::join_all;

    use super::*;

    const BURST: u32 = 10;
    const INTERVAL: Duration = Duration::from_secs(6);

    #[tokio::test(start_paused = true)]
    async fn guesses_are_paced_and_valid_callers_are_served() {
        let (throttle, clock) = (Throttle::of_requests(), Env::real().clock);
        let attempt = async |proof: &Proof, peer: &str, key, failed| {
            let (began, peer) = (clock.now(), peer.parse().ok());
            let judged = throttle
                .pace(&*clock, proof, (peer, Some(key)), failed)
                .await;
            judged.ok().map(|()| (clock.now() - began).as_millis())
        };
        let (proven, fresh) = (Proof::default(), Proof::default);
        assert_eq!(attempt(&proven, "192.0.2.1", "a", false).await, Some(0));
        let guesser = fresh();
        let flood = join_all((0..200).map(|_| attempt(&guesser, "192.0.2.1", "a", true)));
        let meanwhile = async {
            clock.sleep(Duration::from_millis(10)).await;
            assert_eq!(attempt(&proven, "192.0.2.1", "a", false).await, Some(0));
            assert_eq!(attempt(&fresh(), "192.0.2.1", "b", false).await, Some(0));
            assert_eq!(attempt(&fresh(), "192.0.2.2", "a", false).await, Some(0));
            // A right guess looks like a wrong one until its turn, even on a proven connection.
            let other = fresh();
            attempt(&other, "192.0.2.1", "b", false).await;
            assert_eq!(attempt(&other, "192.0.2.1", "a", false).await, Some(5000));
            assert_eq!(attempt(&other, "192.0.2.1", "a", false).await, Some(0));
        };
        let (verdicts, ()) = tokio::join!(flood, meanwhile);
        assert_eq!(verdicts.iter().flatten().count(), 70);
    }

    fn source(peer: &str) -> Source {
        Source::new(peer.parse().ok(), Some("root"))
    }

    fn exhausted(peer: &str) -> Throttle {
        let throttle = Throttle::of_logins();
        for _ in 0..BURST {
            assert_eq!(
                throttle.admit(source(peer), true, Duration::ZERO),
                Ok(Duration::ZERO)
            );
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
        assert_eq!(admit(false, INTERVAL), Ok(Duration::ZERO));
        assert_eq!(admit(true, INTERVAL), Ok(Duration::ZERO));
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
            assert_eq!(
                throttle.admit(other, true, Duration::ZERO),
                Ok(Duration::ZERO)
            );
        }
        assert_eq!(throttle.forgotten.lock().len(), SOURCES_MAX);
        let again = throttle.admit(source("192.0.2.1"), true, Duration::ZERO);
        assert_eq!(again, Err(INTERVAL));
    }
}
