//! The checks that need no running node: for a host before it joins, or after its node has failed.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

use anyhow::Result;
use enfilade_admin::doctor::host::{self, Folders};
use enfilade_admin::doctor::judge::{self, CLOCK_ADVICE, Findings};
use enfilade_admin::model::health::Severity::{Failure, Warning};
use enfilade_admin::status::codes;
use enfilade_admin::status::ports;
use enfilade_host::limits::{Deployment, LimitOverrides, Limits};
use enfilade_host::settings::NodeConfig;
use enfilade_host::{lock, os};
use enfilade_recovery::catalog;
use futures::future::join_all;

use crate::role::process::known_replicas;

/// The default ports of `cluster create` and `join`.
const DEFAULT_PORTS: [(&str, u16); 4] = [
    ("metadata", 7001),
    ("data", 7002),
    ("S3", 9000),
    ("admin", 9001),
];

/// Checks this host for the node in `config`, or else for a node with the default settings.
pub(super) async fn check(
    findings: &mut Findings,
    name: &str,
    config: Option<&NodeConfig>,
    mut drives: Vec<PathBuf>,
) -> Result<()> {
    let limits = match config {
        Some(config) => config.limits()?,
        None => Limits::new(&LimitOverrides::default(), Deployment::Alone)?,
    };
    drives.extend(config.map(catalog::drive_folders).unwrap_or_default());
    for drive in &mut drives {
        *drive = std::path::absolute(&*drive)?;
    }
    drives.sort();
    drives.dedup();
    let metadata = config.and_then(|config| Some(config.meta.as_ref()?.folder.clone()));
    let report = host::examine(&limits, Folders { drives, metadata }).await;
    judge::host(findings, name, &report);
    judge::devices(findings, [(name, &report)]);
    if os::is_clock_synchronized() == Some(false) {
        let problem = "the kernel reports that no time service disciplines the clock";
        findings.add((Warning, codes::WRONG_CLOCK), name, problem, CLOCK_ADVICE);
    }
    listeners(findings, name, config);
    if let Some(config) = config {
        replicas(findings, name, config).await;
    }
    Ok(())
}

/// Whether a node is running with the state folder of `config`.
pub(super) fn is_running(config: &NodeConfig) -> bool {
    lock::holder(&config.folder.join("lock")).is_some()
}

/// Checks that a node could bind its ports, unless it is running and holds them itself.
fn listeners(findings: &mut Findings, name: &str, config: Option<&NodeConfig>) {
    let (severity, addresses) = match config {
        Some(config) if is_running(config) => return,
        Some(config) => (Failure, configured_listeners(config)),
        None => {
            let any = |(service, port)| (service, SocketAddr::from(([0; 4], port)));
            (Warning, DEFAULT_PORTS.map(any).to_vec())
        }
    };
    for (service, address) in addresses {
        let Err(error) = os::bind(address) else {
            continue;
        };
        let advice = match error.kind() {
            io::ErrorKind::AddrInUse => format!(
                "stop the program that `ss -ltnp 'sport = {}'` shows, or choose another port",
                address.port()
            ),
            _ => "set `listen` to an address of this host, with a port above 1023".to_owned(),
        };
        let problem = format!("the {service} port cannot be bound to {address}: {error}");
        findings.add((severity, codes::PORT_UNAVAILABLE), name, problem, advice);
    }
}

fn configured_listeners(config: &NodeConfig) -> Vec<(&'static str, SocketAddr)> {
    let listeners = [
        config.meta.as_ref().map(|one| ("metadata", one.listen)),
        config.node.as_ref().map(|one| ("data", one.listen)),
        config.gateway.as_ref().map(|one| ("S3", one.listen)),
        Some(("admin", config.admin.listen)),
    ];
    listeners.into_iter().flatten().collect()
}

/// Probes the metadata replicas of other enclosures, through which the node finds its cluster.
async fn replicas(findings: &mut Findings, name: &str, config: &NodeConfig) {
    // The configured replicas may have been retired since the node last ran.
    let configured = || {
        config
            .metadata
            .iter()
            .map(|one| (one.enclosure, one.address.clone()))
            .collect()
    };
    let mut others = known_replicas::read(&config.folder).unwrap_or_else(configured);
    others.retain(|id, _| Some(*id) != config.enclosure);
    let results = join_all(others.values().map(|address| ports::exchange(address))).await;
    for ((id, address), result) in others.iter().zip(results) {
        if let Err(error) = result {
            let problem = format!(
                "cannot connect to the metadata port of enclosure {id} at {address}: {error}"
            );
            let advice = format!("start that node, or allow TCP from this host to {address}");
            findings.add((Failure, codes::PORT_UNREACHABLE), name, problem, advice);
        }
    }
}
