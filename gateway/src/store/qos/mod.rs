//! Limits and guaranteed shares of buckets, users and jobs (PROTOCOLS 16).
//!
//! Each tenant has a gate for its bytes, its requests and its work. A request passes the gates of
//! its user and its bucket before it takes any buffer, and its body passes them piece by piece. The
//! root leader sets the rates of the gates from the demands that all gateways report.

mod exchange;
mod gate;
mod metrics;
mod paced;
mod pass;
mod tenant;
#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use arc_swap::ArcSwapOption;
use enfilade_meta::api::MetadataClient;
use enfilade_meta::api::document::Unreadable;
use enfilade_meta::api::qos::BuiltIn;
use enfilade_meta::env::Env;
use enfilade_meta::workers::Supervisor;
use enfilade_placement::BucketId;
use prometheus::Registry;
use tokio_util::sync::CancellationToken;

use self::exchange::Exchange;
use self::metrics::QosMetrics;
pub(crate) use self::paced::Direction;
use self::pass::WaitingRoom;
pub(crate) use self::pass::{Pass, Throttled};
use self::tenant::Tenant;
use crate::path::view::View;
use crate::store::StoreResult;
use crate::store::subject::Subject;

/// The tenants of a gateway, and the worker that keeps their rates up to date.
pub(crate) struct Qos {
    shared: Arc<Shared>,
    _workers: Supervisor,
}

struct Shared {
    /// `None` while the cluster has no policy.
    tenants: ArcSwapOption<Tenants>,
    room: Arc<WaitingRoom>,
    metrics: QosMetrics,
}

/// The tenants that have a policy.
#[derive(Default)]
struct Tenants {
    buckets: HashMap<BucketId, Arc<Tenant>>,
    users: HashMap<String, Arc<Tenant>>,
    jobs: Option<Arc<Tenant>>,
    /// All work that counts in no share. `None` while no bucket or user has a share.
    others: Option<Arc<Tenant>>,
    /// The buckets and users whose policies do not parse.
    unreadable: Vec<(Subject, Unreadable)>,
}

impl Tenants {
    fn iter(&self) -> impl Iterator<Item = &Arc<Tenant>> {
        let named = self.buckets.values().chain(self.users.values());
        named.chain(&self.jobs).chain(&self.others)
    }

    fn check_readable(&self, user: Option<&str>, bucket: Option<BucketId>) -> StoreResult<()> {
        let found = self.unreadable.iter().find(|(subject, _)| match subject {
            Subject::User(name) => user == Some(name.as_str()),
            Subject::Bucket(id) => bucket == Some(*id),
        });
        found.map_or(Ok(()), |(_, error)| Err(error.clone().into()))
    }
}

impl Qos {
    /// Starts to follow the policies in `view`, for a gateway with at most `connections`. Must be
    /// called within a tokio runtime.
    pub(crate) fn start(
        env: &Env,
        view: &Arc<View>,
        metadata: &Arc<dyn MetadataClient>,
        connections: usize,
        registry: &Registry,
    ) -> prometheus::Result<Arc<Self>> {
        let shared = Arc::new(Shared {
            tenants: ArcSwapOption::empty(),
            room: Arc::new(WaitingRoom::new(Arc::clone(&env.clock), connections)),
            metrics: QosMetrics::new(registry)?,
        });
        let exchange = Exchange::new(env, &shared, view, metadata);
        let workers = Supervisor::new(Arc::clone(&env.clock), CancellationToken::new());
        workers.spawn("gateway_qos", move || exchange.clone().run());
        Ok(Arc::new(Self {
            shared,
            _workers: workers,
        }))
    }

    /// Gives each user whose policy is read from now on its own metrics.
    pub(crate) fn name_users_in_metrics(&self) {
        let names_users = &self.shared.metrics.names_users;
        names_users.store(true, Ordering::Relaxed);
    }

    /// The pass of an authorized request of a `user`, by name, on a `bucket`.
    ///
    /// # Errors
    /// When the policy of either does not parse.
    pub(crate) fn pass(&self, user: Option<&str>, bucket: Option<BucketId>) -> StoreResult<Pass> {
        if let Some(tenants) = self.shared.tenants.load().as_deref() {
            tenants.check_readable(user, bucket)?;
        }
        Ok(self.pass_of(|tenants| {
            let user = user.and_then(|name| tenants.users.get(name));
            [user, bucket.and_then(|id| tenants.buckets.get(&id))]
        }))
    }

    /// The pass of a job's step.
    pub(crate) fn job_pass(&self) -> Pass {
        self.pass_of(|tenants| [tenants.jobs.as_ref(), None])
    }

    /// The pass for the bytes that a copy reads from another bucket. Only its limits apply.
    pub(crate) fn source_pass(&self, bucket: BucketId) -> Pass {
        let tenants = self.shared.tenants.load();
        let tenant = tenants.as_ref().and_then(|all| all.buckets.get(&bucket));
        Pass::new(&self.shared.room, Vec::from_iter(tenant.cloned()), None)
    }

    /// The percentage of the time in which jobs do not yield to requests.
    pub(crate) fn job_share(&self) -> u8 {
        let tenants = self.shared.tenants.load();
        let jobs = tenants.as_ref().and_then(|tenants| tenants.jobs.as_ref());
        let share = jobs.and_then(|jobs| jobs.policy().share);
        share.unwrap_or(BuiltIn::Jobs.default_share())
    }

    /// The work counts in the share of the first selected tenant that has one.
    fn pass_of(&self, select: impl FnOnce(&Tenants) -> [Option<&Arc<Tenant>>; 2]) -> Pass {
        let tenants = self.shared.tenants.load();
        let Some(tenants) = tenants.as_deref() else {
            return Pass::default();
        };
        let selected: Vec<_> = select(tenants).into_iter().flatten().cloned().collect();
        let share = tenants.others.as_ref().map(|others| {
            let sharer = selected.iter().find(|one| one.policy().share.is_some());
            Arc::clone(sharer.unwrap_or(others))
        });
        Pass::new(&self.shared.room, selected, share)
    }
}
