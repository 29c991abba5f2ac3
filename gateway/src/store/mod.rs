//! Objects and the rules that apply to them, for every protocol and every job.
//!
//! A writer describes its [`Change`], and [`Store::commit`] applies the quotas, the fence and the
//! bucket's rules to it.

pub mod class;
mod commit;
pub(crate) mod config;
mod error;
pub(crate) mod event;
pub mod identity;
pub mod kms;
pub mod nas;
pub(crate) mod object_io;
mod outbox;
pub(crate) mod owner;
pub(crate) mod qos;
pub mod quota;
pub mod remotes;
pub(crate) mod replication;
pub mod root_user;
pub(crate) mod rules;
pub mod subject;
pub(crate) mod targets;
pub(crate) mod text;
pub(crate) mod tier;
pub(crate) mod tolerance;
mod waiter;

use std::sync::Arc;

use enfilade_meta::api::MetadataClient;
use enfilade_meta::env::Env;
use enfilade_placement::RequestId;

pub(crate) use self::commit::{AMENDMENTS_MAX, Fence, Write};
use self::config::ConfigCache;
pub(crate) use self::error::{StoreError, StoreResult};
use self::identity::Identities;
use self::kms::Kms;
pub(crate) use self::outbox::{Actor, Change, Creation, Origin};
use self::qos::Qos;
use self::quota::Enforcer;
use self::remotes::Remotes;
use self::tier::transfers::Transfers;
pub(crate) use self::waiter::Waiter;
use crate::path::DataPath;
use crate::path::view::View;

/// A gateway's access to the objects of its cluster. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Store {
    pub(crate) env: Env,
    /// The region that events name.
    pub(crate) region: Arc<str>,
    pub(crate) metadata: Arc<dyn MetadataClient>,
    /// The cached root state.
    pub(crate) view: Arc<View>,
    pub(crate) path: Arc<DataPath>,
    /// Wraps and unwraps the data keys of objects.
    pub(crate) kms: Kms,
    /// Resolves access keys to callers.
    pub(crate) identities: Arc<Identities>,
    /// The parsed configuration documents of buckets.
    pub(crate) configs: Arc<ConfigCache>,
    /// The clients of tiers, remote buckets and webhooks.
    pub(crate) remotes: Arc<Remotes>,
    /// The memory budgets of transfers with tiers, and the bucket descriptions seen there.
    pub(crate) transfers: Arc<Transfers>,
    /// The limits and shares of tenants.
    pub(crate) qos: Arc<Qos>,
    /// The usage under each quota.
    pub(crate) quotas: Arc<Enforcer>,
}

impl Store {
    /// A new request ID, for a command that references no blob.
    pub(crate) fn request(&self) -> RequestId {
        RequestId::new(self.env.random.next_u128())
    }
}
