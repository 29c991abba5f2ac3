//! The latest announcement of each address, with an expiry and a bound.

use std::collections::BTreeMap;
use std::time::Duration;

use http::uri::Authority;

use crate::model::directory::{AgedAnnouncement, Announcement};

/// How long an announcement counts. A gateway that died stays listed long enough to raise an alert.
pub(super) const LIFETIME: Duration = Duration::from_secs(15 * 60);

/// The maximum number of announcements.
pub(super) const CAPACITY: usize = 4096;

/// The longest time by which an announcement is assumed to be overtaken by a later one.
const REORDERING_MAX: Duration = Duration::from_secs(5);

/// The length of the longest DNS name with a port.
const ADDRESS_MAX: usize = 253 + ":65535".len();

/// The reason why an announcement is refused.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum AnnouncementError {
    /// The address is not `host:port`.
    #[error("cannot record the announcement: its address is not of the form host:port")]
    Address,
    /// The table holds [`CAPACITY`] other addresses.
    #[error(
        "cannot record the announcement: the directory already has {CAPACITY} processes; retry \
         after stopped ones have expired"
    )]
    Full,
}

/// Announcements by address, each with the time at which it expires.
#[derive(Default)]
pub(super) struct Announcements(BTreeMap<String, (Announcement, Duration)>);

impl Announcements {
    /// Records an announcement that comes from its own process. Unless it may have been overtaken,
    /// it supersedes the known one even if the process's clock has been set back.
    pub(super) fn renew(
        &mut self,
        mut new: Announcement,
        now: Duration,
    ) -> Result<(), AnnouncementError> {
        if let Some((known, expiry)) = self.0.get(&new.address)
            && (new.stopped || *expiry + REORDERING_MAX <= now + LIFETIME)
        {
            new.time_ms = new.time_ms.max(known.time_ms.saturating_add(1));
        }
        self.insert(AgedAnnouncement::fresh(new), now)
    }

    /// Records an announcement, unless the same or a later one is known. A copy that returns from
    /// another process therefore neither extends a lifetime nor revives a stopped process.
    pub(super) fn insert(
        &mut self,
        aged: AgedAnnouncement,
        now: Duration,
    ) -> Result<(), AnnouncementError> {
        let new = aged.announcement;
        if !is_address(&new.address) {
            return Err(AnnouncementError::Address);
        }
        let is_superseded = |(known, expiry): &(Announcement, Duration)| {
            *expiry > now && (known.time_ms, known.stopped) >= (new.time_ms, new.stopped)
        };
        let known = self.0.get(&new.address);
        if known.is_some_and(is_superseded) {
            return Ok(());
        }
        if known.is_none() && self.0.len() >= CAPACITY {
            self.expire(now);
            if self.0.len() >= CAPACITY {
                return Err(AnnouncementError::Full);
            }
        }
        let expiry = now + LIFETIME.saturating_sub(Duration::from_millis(aged.age_ms));
        self.0.insert(new.address.clone(), (new, expiry));
        Ok(())
    }

    /// The announcements that have not expired.
    pub(super) fn current(&mut self, now: Duration) -> Vec<AgedAnnouncement> {
        self.expire(now);
        let aged = |(announcement, expiry): &(Announcement, Duration)| AgedAnnouncement {
            announcement: announcement.clone(),
            age_ms: LIFETIME.saturating_sub(*expiry - now).as_millis() as u64,
        };
        self.0.values().map(aged).collect()
    }

    fn expire(&mut self, now: Duration) {
        self.0.retain(|_, (_, expiry)| *expiry > now);
    }
}

fn is_address(text: &str) -> bool {
    let is_complete = |one: Authority| !one.host().is_empty() && one.port_u16().is_some();
    text.len() <= ADDRESS_MAX && !text.contains('@') && text.parse().is_ok_and(is_complete)
}
