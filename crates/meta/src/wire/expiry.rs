//! The lifetime of a command on its way to a leader (PROTOCOLS 2).
//!
//! A message can wait for minutes in a socket, behind a dead link or in a paused process, while its
//! client gives up and writes the key again. Each command therefore names the time at which it
//! expires, on the *receiver's* monotonic clock. The sender knows that clock from the latest
//! response, so this needs neither a round trip nor agreeing wall clocks.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use enfilade_placement::EnclosureId;
use parking_lot::Mutex;

use crate::env::Clock;

/// The time that a sender gives a command to arrive. A command that takes longer is sent again.
const LIFETIME_MS: u64 = 2000;

/// An expiry further ahead shows that the sender has misjudged the receiver's clock: one of the two
/// has restarted, was suspended or has drifted.
const LIFETIME_MAX_MS: u64 = 3000;

/// This process's monotonic clock, and its estimates of those of the replicas.
pub struct Clocks {
    own: Arc<dyn Clock>,
    peers: Mutex<BTreeMap<EnclosureId, Arc<PeerClock>>>,
}

impl Clocks {
    pub(super) fn new(own: Arc<dyn Clock>) -> Self {
        Self {
            own,
            peers: Mutex::default(),
        }
    }

    /// The time that responses carry.
    pub fn now_ms(&self) -> u64 {
        millis(self.own.now())
    }

    /// Whether the commands of a message with this expiry may still be proposed. 0 is no expiry.
    pub fn admits(&self, expires_ms: u64) -> bool {
        let left_ms = expires_ms.checked_sub(self.now_ms());
        expires_ms == 0 || left_ms.is_some_and(|left_ms| left_ms <= LIFETIME_MAX_MS)
    }

    pub(crate) fn of(&self, replica: EnclosureId) -> Arc<PeerClock> {
        let unknown = || {
            Arc::new(PeerClock {
                own: Arc::clone(&self.own),
                reading: Mutex::default(),
            })
        };
        Arc::clone(self.peers.lock().entry(replica).or_insert_with(unknown))
    }
}

/// The monotonic clock of another process.
pub(crate) struct PeerClock {
    own: Arc<dyn Clock>,
    reading: Mutex<Option<Reading>>,
}

#[derive(Clone, Copy)]
struct Reading {
    peer_ms: u64,
    /// When it arrived, on this process's clock.
    heard: Duration,
}

impl PeerClock {
    /// Records the time in a response. It was read before it arrived, so estimates are early.
    pub(crate) fn hear(&self, peer_ms: u64) {
        let heard = self.own.now();
        *self.reading.lock() = Some(Reading { peer_ms, heard });
    }

    /// The expiry of a command that is sent now. A peer that has never responded refuses it, and
    /// thereby tells its time.
    pub(crate) fn expiry_ms(&self) -> u64 {
        let Some(reading) = *self.reading.lock() else {
            return u64::MAX;
        };
        let age_ms = millis(self.own.now().saturating_sub(reading.heard));
        reading.peer_ms.saturating_add(age_ms + LIFETIME_MS)
    }
}

const fn millis(time: Duration) -> u64 {
    time.as_millis() as u64
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;
    use crate::env::Env;

    const DAY: Duration = Duration::from_secs(86_400);

    #[tokio::test(start_paused = true)]
    async fn a_command_expires_by_the_receivers_clock_whichever_process_is_older() {
        let older = Clocks::new(Env::real().clock);
        sleep(DAY).await;
        let younger = Clocks::new(Env::real().clock);
        for (sender, receiver) in [(&older, &younger), (&younger, &older)] {
            let peer = sender.of(EnclosureId::new(1));
            assert!(!receiver.admits(peer.expiry_ms()), "its clock is unknown");
            peer.hear(receiver.now_ms());
            sleep(DAY).await;
            let expires_ms = peer.expiry_ms();
            sleep(Duration::from_millis(LIFETIME_MS - 10)).await;
            assert!(receiver.admits(expires_ms));
            sleep(Duration::from_millis(20)).await;
            assert!(!receiver.admits(expires_ms));
            assert!(receiver.admits(0));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_restarted_receiver_refuses_commands_until_its_clock_is_known_again() {
        let peer = Clocks::new(Env::real().clock).of(EnclosureId::new(1));
        peer.hear(millis(DAY));
        let restarted = Clocks::new(Env::real().clock);
        assert!(!restarted.admits(peer.expiry_ms()));
        peer.hear(restarted.now_ms());
        assert!(restarted.admits(peer.expiry_ms()));
    }
}
