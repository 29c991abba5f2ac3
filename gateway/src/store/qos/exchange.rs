//! The worker that applies policies, reports demands to the root leader, and sets the rates that
//! it allots.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use enfilade_meta::api::MetadataClient;
use enfilade_meta::api::document::Documents;
use enfilade_meta::api::qos::QOS;
use enfilade_meta::api::qos::{Allotments, BuiltIn, DemandReport, Milli, QosPolicy};
use enfilade_meta::env::{Clock, Env};
use enfilade_placement::GatewayId;

use super::metrics::USER_PREFIX;
use super::tenant::Tenant;
use super::{Shared, Tenants};
use crate::path::view::View;
use crate::store::subject::Subject;

/// The interval of reports while a tenant is active, and while none is.
const INTERVAL: Duration = Duration::from_millis(250);
const IDLE_INTERVAL: Duration = Duration::from_secs(1);

/// The longest wait for the response to a report.
const REPORT_TIME: Duration = Duration::from_secs(1);

/// Allotments expire after this long, before the root leader gives them to other gateways.
const ALLOTMENT_LIFE: Duration = Duration::from_secs(2);

/// The name of the tenant for all work that counts in no share.
const OTHERS: &str = "others";

/// The state of the worker.
#[derive(Clone)]
pub(super) struct Exchange {
    shared: Arc<Shared>,
    clock: Arc<dyn Clock>,
    view: Arc<View>,
    metadata: Arc<dyn MetadataClient>,
    gateway: GatewayId,
    /// The number of gateways in the last response.
    gateways: u32,
    /// The revision of the documents whose policies apply; `None` until they all do.
    revision: Option<u64>,
    /// When demands were last measured, and when the last answered report was.
    measured: Duration,
    answered: Duration,
    was_active: bool,
}

impl Exchange {
    pub(super) fn new(
        env: &Env,
        shared: &Arc<Shared>,
        view: &Arc<View>,
        metadata: &Arc<dyn MetadataClient>,
    ) -> Self {
        Self {
            shared: Arc::clone(shared),
            clock: Arc::clone(&env.clock),
            view: Arc::clone(view),
            metadata: Arc::clone(metadata),
            gateway: GatewayId::new(env.random.next_u128()),
            gateways: 1,
            revision: None,
            measured: env.clock.now(),
            answered: Duration::ZERO,
            was_active: true,
        }
    }

    /// Runs until the task is aborted. Without policies, it only waits for changes of the view.
    pub(super) async fn run(mut self) {
        let mut changes = self.view.changes();
        loop {
            self.follow_policies();
            if let Some(tenants) = self.shared.tenants.load_full() {
                self.report(&tenants).await;
                self.clock.sleep(INTERVAL).await;
            } else if changes.changed().await.is_err() {
                return;
            }
        }
    }

    fn follow_policies(&mut self) {
        let documents = self.view.documents();
        if self.revision == Some(documents.revision()) {
            return;
        }
        let (before, now) = (self.shared.tenants.load_full(), self.clock.now());
        let before = before.iter().flat_map(|tenants| tenants.iter());
        let mut before: HashMap<_, _> = before.map(|one| (one.name.clone(), one)).collect();
        let (tenants, is_complete) = self.read_policies(&documents, |name, policy| {
            let tenant = before.remove(&name).cloned().unwrap_or_else(|| {
                let metrics = self.shared.metrics.add(&name);
                Arc::new(Tenant::new(name, metrics))
            });
            tenant.set_policy(policy, self.gateways, now);
            tenant
        });
        let has_policies = tenants.iter().next().is_some() || !tenants.unreadable.is_empty();
        (self.shared.tenants).store(has_policies.then(|| Arc::new(tenants)));
        for (name, tenant) in before {
            // Releases the requests that wait for the removed policy.
            tenant.set_policy(QosPolicy::default(), 1, now);
            tenant.allot(&[], 1, now);
            self.shared.metrics.remove(&name);
        }
        self.revision = is_complete.then(|| documents.revision());
    }

    /// The tenants with a policy, and whether the view knows all their buckets. It receives
    /// documents before the root state.
    fn read_policies(
        &self,
        documents: &Documents,
        mut tenant: impl FnMut(String, QosPolicy) -> Arc<Tenant>,
    ) -> (Tenants, bool) {
        let (mut tenants, mut is_complete, mut has_shares) = (Tenants::default(), true, false);
        for (subject, _) in Subject::all(documents, QOS) {
            let policy = match documents.read_at::<QosPolicy>(subject.key(QOS)) {
                Ok(Some(policy)) => policy,
                Ok(None) => continue,
                Err(error) => {
                    tenants.unreadable.push((subject, error));
                    continue;
                }
            };
            has_shares |= policy.share.is_some();
            match subject {
                Subject::User(name) => {
                    let user = tenant(format!("{USER_PREFIX}{name}"), policy);
                    tenants.users.insert(name, user);
                }
                Subject::Bucket(id) => match self.view.bucket(id) {
                    Some(bucket) => {
                        let bucket = tenant(format!("bucket/{}", bucket.name), policy);
                        tenants.buckets.insert(id, bucket);
                    }
                    None => is_complete = false,
                },
            }
        }
        // Jobs make the copies that protect data, so they go on without their policy.
        let jobs = documents
            .read_at(BuiltIn::Jobs.key())
            .unwrap_or_else(|error| {
                tracing::error!(%error, "the QoS policy of the jobs is not enforced");
                None
            });
        tenants.jobs = jobs.map(|policy| tenant(BuiltIn::Jobs.name().to_owned(), policy));
        tenants.others = has_shares.then(|| tenant(OTHERS.to_owned(), QosPolicy::default()));
        (tenants, is_complete)
    }

    async fn report(&mut self, tenants: &Tenants) {
        let now = self.clock.now();
        let elapsed = now.saturating_sub(std::mem::replace(&mut self.measured, now));
        let seconds = elapsed.max(INTERVAL).as_secs_f64();
        let demands = tenants.iter().map(|one| one.take_demands(seconds, now));
        let report = DemandReport {
            gateway: self.gateway,
            demands: demands.flatten().collect(),
        };
        let is_active = !report.demands.is_empty();
        let was_active = std::mem::replace(&mut self.was_active, is_active);
        if !is_active && !was_active && now < self.answered + IDLE_INTERVAL {
            return;
        }
        let answer = tokio::select! {
            biased;
            answer = self.metadata.report_demand(report.clone()) => answer.inspect_err(|error| {
                tracing::debug!(%error, "failed to report the demand of tenants");
            }).ok(),
            () = self.clock.sleep(REPORT_TIME) => None,
        };
        match answer {
            Some(allotments) => {
                (self.answered, self.gateways) = (now, allotments.gateways);
                self.apply(tenants, &report, &allotments);
            }
            None if self.clock.now() >= self.answered + ALLOTMENT_LIFE => {
                for tenant in tenants.iter() {
                    tenant.allot(&[], self.gateways, self.clock.now());
                }
            }
            None => {}
        }
    }

    /// The demands of the report are in the order of the tenants.
    fn apply(&self, tenants: &Tenants, report: &DemandReport, allotments: &Allotments) {
        let mut allotted = report.demands.iter().zip(&allotments.rates).peekable();
        for tenant in tenants.iter() {
            let next = || allotted.next_if(|(demand, _)| demand.tenant == tenant.name);
            let rates = std::iter::from_fn(next);
            let rates = rates.map(|(demand, rate)| (demand.resource, rate.map(Milli::get)));
            tenant.allot(&Vec::from_iter(rates), self.gateways, self.clock.now());
        }
    }
}
