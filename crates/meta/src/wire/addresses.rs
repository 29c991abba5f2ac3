//! The addresses at which a peer may be reached.
//!
//! No single source is right in every case: the root state cannot be updated without a quorum, so
//! it is stale after all addresses changed, and a configuration file is stale after one peer moved.
//! So a peer has one candidate from each source, and a failed connection moves on to the next.

use std::collections::BTreeMap;

use enfilade_placement::EnclosureId;

/// Where an address comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Source {
    /// The configuration of this process.
    Configured,
    /// The root state, or the membership of a group.
    Stored,
    /// A request of the peer itself.
    Announced,
    /// The response of another peer.
    Relayed,
}

#[derive(Debug, Default)]
struct Candidates {
    current: String,
    by_source: BTreeMap<Source, String>,
    /// A stored address that is never dialled.
    obsolete: Option<String>,
    /// The current address is kept after a failure.
    pinned: bool,
}

/// The candidates of all peers.
#[derive(Debug, Default)]
pub(super) struct Addresses(BTreeMap<EnclosureId, Candidates>);

impl Addresses {
    pub(super) fn peers(&self) -> Vec<EnclosureId> {
        self.0.keys().copied().collect()
    }

    /// The address to dial now.
    pub(super) fn current(&self, peer: EnclosureId) -> Option<&str> {
        self.0.get(&peer).map(|peer| peer.current.as_str())
    }

    /// The addresses that peers have announced themselves.
    pub(super) fn announced(&self) -> impl Iterator<Item = (EnclosureId, &str)> {
        self.0
            .iter()
            .filter_map(|(id, peer)| Some((*id, peer.by_source.get(&Source::Announced)?.as_str())))
    }

    /// Records a candidate. A stored address that has changed is tried first.
    pub(super) fn add(&mut self, peer: EnclosureId, source: Source, address: &str) {
        if address.is_empty() {
            return;
        }
        let peer = self.0.entry(peer).or_default();
        let stored = source == Source::Stored;
        let known = peer.by_source.get(&source).is_some_and(|a| a == address);
        if known || (stored && peer.obsolete.as_deref() == Some(address)) {
            return;
        }
        peer.by_source.insert(source, address.to_owned());
        if stored || peer.current.is_empty() {
            address.clone_into(&mut peer.current);
            peer.pinned = false;
        }
    }

    /// Uses only this address, until the stored one changes.
    pub(super) fn pin(&mut self, peer: EnclosureId, address: &str) {
        if !address.is_empty() {
            let peer = self.0.entry(peer).or_default();
            address.clone_into(&mut peer.current);
            peer.pinned = true;
        }
    }

    /// Rules out a stored address, if the configuration has one for the peer.
    pub(super) fn rule_out(&mut self, peer: EnclosureId, stored: &str) {
        let peer = self.0.get_mut(&peer);
        if let Some(peer) = peer.filter(|peer| peer.by_source.contains_key(&Source::Configured)) {
            peer.obsolete = Some(stored.to_owned());
        }
    }

    /// Moves on to the next candidate, unless another request has done so already.
    pub(super) fn failed(&mut self, peer: EnclosureId, address: &str) {
        let Some(peer) = self
            .0
            .get_mut(&peer)
            .filter(|peer| peer.current == address && !peer.pinned)
        else {
            return;
        };
        let all = || peer.by_source.values();
        let next = all().filter(|next| **next > peer.current).min();
        if let Some(next) = next.or_else(|| all().min()).cloned() {
            peer.current = next;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    const PEER: EnclosureId = EnclosureId::new(2);

    fn dialled(addresses: &mut Addresses) -> BTreeSet<String> {
        let attempt = |_| {
            let address = addresses.current(PEER).unwrap().to_owned();
            addresses.failed(PEER, &address);
            address
        };
        (0..8).map(attempt).collect()
    }

    #[test]
    fn failures_cycle_through_all_candidates_and_a_repeated_one_changes_nothing() {
        let mut addresses = Addresses::default();
        addresses.add(PEER, Source::Configured, "b");
        addresses.add(PEER, Source::Announced, "a");
        assert_eq!(addresses.current(PEER), Some("b"));
        addresses.add(PEER, Source::Stored, "c");
        assert_eq!(addresses.current(PEER), Some("c"));
        addresses.failed(PEER, "c");
        addresses.failed(PEER, "c");
        addresses.add(PEER, Source::Stored, "c");
        assert_eq!(addresses.current(PEER), Some("a"));
        assert_eq!(dialled(&mut addresses).len(), 3);
    }

    #[test]
    fn an_address_that_was_ruled_out_is_never_dialled() {
        let mut addresses = Addresses::default();
        addresses.add(PEER, Source::Configured, "copy");
        addresses.rule_out(PEER, "original");
        addresses.add(PEER, Source::Stored, "original");
        assert_eq!(dialled(&mut addresses), ["copy".to_owned()].into());
    }
}
