//! The worker that applies the cluster's transport policy and security settings to this process,
//! and advances changes of that policy.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, bail};
use enfilade_crypto::tls::peer::Mode;
use enfilade_host::transport::Transport;
use enfilade_host::transport::policy::{Member, Policy, enclosure_name, gateway_name};
use enfilade_meta::api::document::{DocumentEdit, Documents};
use enfilade_meta::api::root::{RootRefusal, RootView};
use enfilade_meta::env::Env;
use enfilade_meta::workers::Supervisor;
use enfilade_placement::EnclosureId;
use tokio_util::sync::CancellationToken;

use crate::api::routes::Admin;

/// The time between two reads of the policy during a change, and after a failure.
const PAUSE: Duration = Duration::from_millis(200);

/// Otherwise the policy is read when root changes, within these bounds.
const IDLE_PAUSE: Duration = Duration::from_secs(1);
const IDLE_WAIT: Duration = Duration::from_secs(5);

/// The time for requests that were sent under the previous phase to arrive.
const DRAIN_TIME: Duration = Duration::from_secs(2);

/// How long a phase waits for a process that it may skip.
const SKIP_AFTER: Duration = Duration::from_secs(15);

/// After failing for this long, a process suspects that it has missed a change.
const CUT_OFF_AFTER: Duration = Duration::from_secs(10);

struct Follower {
    transport: Transport,
    admin: Arc<Admin>,
    env: Env,
    enclosure: Option<EnclosureId>,
    /// The root revision of the last pass.
    revision: u64,
    /// Whether the last pass found no change in progress.
    idle: bool,
    /// The step, whether all have acknowledged it, and since when both have been so.
    observed: Option<((u64, bool), Duration)>,
}

impl Admin {
    /// Follows the cluster's transport policy until the result is dropped.
    pub fn follow_transport(self: &Arc<Self>, enclosure: Option<EnclosureId>) -> Supervisor {
        let (transport, admin, env) = (self.transport.clone(), Arc::clone(self), Env::real());
        let supervisor = Supervisor::new(Arc::clone(&env.clock), CancellationToken::new());
        supervisor.spawn("transport", move || {
            let follower = Follower {
                transport: transport.clone(),
                admin: Arc::clone(&admin),
                env: env.clone(),
                enclosure,
                revision: 0,
                idle: false,
                observed: None,
            };
            follower.run()
        });
        supervisor
    }
}

impl Follower {
    async fn run(mut self) {
        let mut succeeded = self.env.clock.now();
        loop {
            let result = self.pass().await;
            let (now, transport) = (self.env.clock.now(), &self.transport);
            match result {
                Ok(()) => {
                    succeeded = now;
                    transport.set_cut_off(false);
                }
                Err(error) => {
                    // Others were probably cut off too, so their time starts again.
                    (self.observed, self.revision, self.idle) = (None, 0, false);
                    if now.saturating_sub(succeeded) > CUT_OFF_AFTER && !transport.set_cut_off(true)
                    {
                        let error = format!("{error:#}");
                        tracing::warn!(error, "cannot follow changes of the token and of TLS");
                        if transport.tls().mode() == Mode::Off {
                            transport.tls().set_mode(Mode::Unknown);
                        }
                    }
                }
            }
            let pause = if self.idle { IDLE_PAUSE } else { PAUSE };
            self.env.clock.sleep(pause).await;
        }
    }

    async fn pass(&mut self) -> Result<()> {
        let wait = if self.idle { IDLE_WAIT } else { Duration::ZERO };
        let view = self
            .admin
            .metadata()?
            .watch_shared(self.revision, wait)
            .await?;
        self.revision = view.revision;
        let admin = Arc::clone(&self.admin);
        let (view, documents, policy) = admin.follow().await?;
        self.idle = policy.phase.is_none();
        let edits = self.edits(policy, &documents, &view)?;
        if edits.is_empty() {
            return Ok(());
        }
        match admin.documents()?.edit(&self.env, edits, None).await? {
            // Stale: another process was faster.
            Ok(_) | Err(RootRefusal::StaleDocument) => Ok(()),
            Err(refusal) => bail!("cannot record the transport state: {refusal}"),
        }
    }

    /// The update that this process has to record, now that it has applied `policy`.
    fn edits(
        &mut self,
        policy: Policy,
        documents: &Documents,
        view: &RootView,
    ) -> Result<Vec<DocumentEdit>> {
        let saved = self.transport.saved();
        if saved.step > Some(policy.step) {
            // A restored backup must not switch TLS off.
            return Ok(vec![policy.supersede(&saved).edit()?]);
        }
        let name = self.enclosure.map(enclosure_name);
        let name = name.unwrap_or_else(|| gateway_name(&saved.id));
        let own = Member {
            step: policy.step,
            requires_tls: self.enclosure.is_some() && self.transport.requires_tls(),
        };
        let recorded = Member::all(documents).remove(&name);
        // Enclosures are known from the topology, but gateways must register.
        let is_recorded = recorded == Some(own)
            || self.enclosure.is_some() && recorded.is_none() && own == Member::default();
        if !is_recorded {
            return Ok(vec![own.edit(&name)?]);
        }
        let Some(phase) = policy.phase else {
            self.observed = None;
            return match own.requires_tls && policy.mode != Mode::Required {
                true => Ok(vec![policy.switch_tls(true, false)?.edit()?]),
                false => Ok(Vec::new()),
            };
        };
        let waiting = policy.progress(documents, &view.topology).waiting_for;
        let (state, now) = ((policy.step, waiting.is_empty()), self.env.clock.now());
        let observed = self.observed.filter(|(observed, _)| *observed == state);
        let (_, since) = *self.observed.insert(observed.unwrap_or((state, now)));
        let elapsed = now.saturating_sub(since);
        match waiting.is_empty() {
            true if elapsed >= DRAIN_TIME || !phase.needs_draining() => {
                Ok(vec![policy.advance().edit()?])
            }
            false if elapsed >= SKIP_AFTER => policy.skip(waiting),
            _ => Ok(Vec::new()),
        }
    }
}
