//! The placement that storage classes ask for: kinds of volumes, and the drives of each pool.

use std::borrow::Cow;
use std::collections::BTreeSet;

use enfilade_placement::plan::pools::Labels;
use enfilade_placement::{PoolId, Topology, VolumeKind};

use super::class::{CLASS_KIND, Class, ClassCatalog, DEFAULT_KIND, POOL_KIND, Pool};

/// The kinds of documents from which a [`ClassCatalog`] is built.
pub const CATALOG_KINDS: &[&str] = &[CLASS_KIND, DEFAULT_KIND, POOL_KIND];

impl ClassCatalog {
    /// The kinds of volumes that are kept open (PROTOCOLS 14).
    pub fn kinds(&self) -> BTreeSet<VolumeKind> {
        let in_use = self.classes().filter(|class| !self.is_superseded(class));
        in_use.map(Class::kind).collect()
    }

    /// The pool of each labelled drive.
    pub fn labels(&self) -> Labels {
        let labels = |pool: &Pool| -> Labels {
            let drives = pool.drives.iter();
            drives.map(|drive| (*drive, pool.id)).collect()
        };
        self.pools().flat_map(labels).collect()
    }

    /// The topology without the drives that are not in a pool.
    pub fn topology_of<'a>(&self, topology: &'a Topology, pool: PoolId) -> Cow<'a, Topology> {
        let mut topology = Cow::Borrowed(topology);
        if pool != PoolId::ANY {
            let drives = &mut topology.to_mut().drives;
            drives.retain(|drive, _| self.admits(pool, *drive));
        }
        topology
    }
}
