//! Decides which enclosure number a node may join with: two nodes never share one.
//!
//! With a shared number, placement counts two failure domains as one, and the drives of the node
//! that joined first become unreachable.

use std::time::Duration;

use anyhow::{Result, anyhow};
use enfilade_meta::api::MetadataClient;
use enfilade_meta::api::roles::Role;
use enfilade_meta::api::root::{Addresses, RootView};
use enfilade_meta::env::Env;
use enfilade_placement::{Enclosure, EnclosureId, EnclosureState};

/// How long a node listens for heartbeats of another node with its number; they come every second.
const LISTEN: Duration = Duration::from_secs(4);
const POLL: Duration = Duration::from_millis(250);

/// The local facts with which a starting node claims its number.
pub(crate) struct Claim {
    /// The number in its identity file or configuration.
    pub(crate) number: Option<EnclosureId>,
    /// Whether it has joined under that number before.
    pub(crate) joined_before: bool,
    /// Whether it holds a replica of the root group.
    pub(crate) holds_root: bool,
    pub(crate) addresses: Addresses,
}

/// The outcome of a claim.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Decision<'a> {
    /// Join with this enclosure number, or with the next free one if `None`.
    Join(Option<EnclosureId>),
    /// The first metadata replicas have not all joined yet, and their numbers are reserved.
    Wait,
    /// The node may have moved: join unless the enclosure's node is still running elsewhere.
    JoinIfSilent(&'a Enclosure),
    /// The number belongs to another node.
    Refuse(&'a Enclosure),
}

impl Claim {
    /// Decides by the root state.
    pub(crate) fn decide<'a>(&self, view: &'a RootView) -> Decision<'a> {
        let enclosures = &view.topology.enclosures;
        let Some(number) = self.number else {
            // A node that lost its identity file is recognised by its addresses.
            let mut known = enclosures.values();
            let own = known.find(|one| is_at(one, &self.addresses));
            // The allocator continues after the highest number that has joined.
            let reserved = view.replicas.root.iter().max() > enclosures.keys().max();
            return match own {
                None if reserved => Decision::Wait,
                own => Decision::Join(own.map(|own| own.id)),
            };
        };
        match enclosures.get(&number) {
            None if view.replicas.root.contains(&number) && !self.holds_root => Decision::Wait,
            None => Decision::Join(Some(number)),
            Some(known) if is_at(known, &self.addresses) => Decision::Join(Some(number)),
            Some(known) if self.joined_before || known.state == EnclosureState::Out => {
                Decision::JoinIfSilent(known)
            }
            Some(known) => Decision::Refuse(known),
        }
    }
}

/// Whether an enclosure is registered at these addresses.
pub(crate) fn is_at(enclosure: &Enclosure, addresses: &Addresses) -> bool {
    enclosure.shard_address == addresses.shard && enclosure.meta_address == addresses.meta
}

/// The error of a node whose number another node holds.
pub(crate) fn refusal(holder: &Enclosure) -> anyhow::Error {
    let (id, address) = (holder.id, &holder.admin_address);
    anyhow!(
        "cannot join as enclosure {id}: that number is already in use by the node at {address}. To \
         join as a new enclosure with this node's drives, remove `enclosure` from its \
         configuration and delete its identity.toml and its metadata folder. To replace the other \
         node, stop it and run `enfilade enclosure out {id}` first"
    )
}

/// The error of a node whose enclosure the cluster no longer has.
pub(crate) fn removal(id: EnclosureId) -> anyhow::Error {
    anyhow!(
        "enclosure {id} was removed from the cluster, so this node stops. Keep it from starting \
         again with `systemctl disable --now enfilade`, and erase its state folder, which holds \
         the cluster's keys"
    )
}

/// Fails if a node sends heartbeats for the enclosure. The caller has not started its own node.
///
/// # Errors
/// The [`refusal`].
pub(crate) async fn ensure_silent(
    holder: &Enclosure,
    metadata: &dyn MetadataClient,
    env: &Env,
) -> Result<()> {
    let began = env.clock.now();
    let mut silent = Duration::ZERO;
    while silent < LISTEN {
        env.clock.sleep(POLL).await;
        let listened = env.clock.now().saturating_sub(began);
        let Ok(reports) = metadata.roles().await else {
            silent = Duration::ZERO;
            continue;
        };
        let mut reports = reports.iter();
        if reports.any(|one| one.role == Role::Node(holder.id) && one.age < listened) {
            return Err(refusal(holder));
        }
        silent += POLL;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use enfilade_placement::ChainId;

    use super::*;

    fn addresses(host: u32) -> Addresses {
        Addresses {
            shard: format!("host{host}:1"),
            meta: format!("host{host}:2"),
            admin: format!("host{host}:3"),
        }
    }

    /// A cluster with replicas 1 to 3, of which so many have joined.
    fn view(joined: u32) -> RootView {
        let mut view = RootView::default();
        view.replicas.root = (1..=3).map(EnclosureId::new).collect();
        for host in 1..=joined {
            let Addresses { shard, meta, admin } = addresses(host);
            let enclosure = Enclosure {
                id: EnclosureId::new(host),
                chain: ChainId::new(1),
                position: host,
                state: EnclosureState::Up,
                shard_address: shard,
                meta_address: meta,
                admin_address: admin,
            };
            view.topology.enclosures.insert(enclosure.id, enclosure);
        }
        view
    }

    fn claim(number: Option<u32>, host: u32) -> Claim {
        Claim {
            number: number.map(EnclosureId::new),
            joined_before: false,
            holds_root: false,
            addresses: addresses(host),
        }
    }

    const fn join(number: u32) -> Decision<'static> {
        Decision::Join(Some(EnclosureId::new(number)))
    }

    #[test]
    fn the_numbers_of_the_first_replicas_are_reserved() {
        for joined in 0..3 {
            assert_eq!(claim(None, 9).decide(&view(joined)), Decision::Wait);
            assert_eq!(claim(Some(3), 9).decide(&view(joined)), Decision::Wait);
            let mut replica = claim(Some(3), 3);
            replica.holds_root = true;
            assert_eq!(replica.decide(&view(joined)), join(3));
        }
        assert_eq!(claim(None, 9).decide(&view(3)), Decision::Join(None));
        assert_eq!(claim(Some(9), 9).decide(&view(0)), join(9));
    }

    #[test]
    fn a_number_in_use_is_given_only_to_its_node_or_to_a_replacement() {
        let mut view = view(3);
        assert!(matches!(
            claim(Some(2), 9).decide(&view),
            Decision::Refuse(_)
        ));
        assert_eq!(claim(Some(2), 2).decide(&view), join(2));
        assert_eq!(claim(None, 2).decide(&view), join(2));
        let mut moved = claim(Some(2), 9);
        moved.joined_before = true;
        assert!(matches!(moved.decide(&view), Decision::JoinIfSilent(_)));
        let two = view.topology.enclosures.get_mut(&EnclosureId::new(2));
        two.unwrap().state = EnclosureState::Out;
        let replacement = claim(Some(2), 9).decide(&view);
        assert!(matches!(replacement, Decision::JoinIfSilent(_)));
    }
}
