//! `enfilade monitoring`: writes the files with which Prometheus and Grafana watch a cluster.
//!
//! The generated files are JSON, which is valid YAML and needs no quoting rules of its own.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use clap::Args;
use enfilade_admin::client::AdminClient;
use enfilade_admin::model::identity::{AddUser, Holder, IssuedKey};
use enfilade_crypto::tls::server::CLUSTER_NAME;
use enfilade_host::credentials::RootCredentials;
use enfilade_host::files::{self, Secrecy};
use enfilade_meta::env::Env;
use serde_json::{Value, json};

use crate::AdminArgs;
use crate::commands::{client, print};
use crate::render::printable;

macro_rules! dashboards {
    ($($name:literal),*) => {
        [$(($name, include_str!(concat!("../../../../grafana/dashboards/", $name, ".json")))),*]
    };
}

const DASHBOARDS: [(&str, &str); 9] = dashboards!(
    "chains",
    "drives",
    "efficiency",
    "growth",
    "metadata",
    "nas",
    "overview",
    "s3",
    "tiering"
);
const ALERTS: &str = include_str!("../../../../grafana/prometheus/alerts.yml");

/// Discovery goes on while one of this many processes answers.
const DISCOVERY_URLS: usize = 3;
const SCRAPE_INTERVAL: &str = "5s";

/// A process learns of a new user within this many seconds.
const LOGIN_ATTEMPTS: usize = 10;

/// Flags of `monitoring`.
#[derive(Debug, Args)]
pub struct MonitoringArgs {
    /// Folder to write to. Files of an earlier run are replaced.
    #[arg(value_name = "DIR")]
    folder: PathBuf,
    /// URL at which Grafana reaches Prometheus.
    #[arg(long, value_name = "URL", default_value = "http://127.0.0.1:9090")]
    prometheus: String,
    #[command(flatten)]
    admin: AdminArgs,
}

/// Runs `enfilade monitoring`.
pub(crate) async fn run(args: &MonitoringArgs) -> Result<()> {
    let client = client(&args.admin)?;
    let authorities = client.authorities().await?;
    let open = client.discover(None).await?;
    let folder = std::path::absolute(&args.folder).context("cannot resolve the folder")?;
    let (prometheus, grafana) = (folder.join("prometheus"), folder.join("grafana"));
    files::make_folder(&prometheus)?;

    // Prometheus may need credentials although this command does not, as may other processes.
    let open = open.filter(|targets| authorities.is_empty() || is_local(client.url(), targets));
    let mut access = json!({});
    let (mut targets, user) = match open {
        Some(targets) => (targets, None),
        None => {
            let (targets, key) = login(&client, &prometheus.join("login.json")).await?;
            access["basic_auth"] = json!({"username": key.access_key, "password": key.secret_key});
            (targets, Some(key.user))
        }
    };
    let is_plain = client.url().starts_with("http:") && is_local(client.url(), &targets);
    let (mut first, mut authority) = (Some(client.url()), None);
    if !authorities.is_empty() && !is_plain {
        let file = prometheus.join("ca.crt");
        write(&file, &authorities, Secrecy::Public)?;
        // This name gets the cluster's own certificate, whatever others a process has.
        access["tls_config"] = json!({"ca_file": text(&file)?, "server_name": CLUSTER_NAME});
        for group in &mut targets {
            group["labels"]["__scheme__"] = json!("https");
        }
        // The command's own URL may be that of loopback, or of a proxy.
        (first, authority) = (None, Some(file));
    } else if let Some(file) = client.ca_file() {
        access["tls_config"] = json!({"ca_file": text(&std::path::absolute(file)?)?});
    }
    let config = prometheus.join("prometheus.yml");
    let mut settings = scrape_config(&discovery_urls(first, &targets), &access);
    if authority.is_some() {
        // Until an upgraded cluster is closed, it lists most targets with http.
        let https = json!({"target_label": "__scheme__", "replacement": "https"});
        settings["scrape_configs"][0]["relabel_configs"] = json!([https]);
    }
    write(&prometheus.join("alerts.yml"), ALERTS, Secrecy::Public)?;
    write(&config, &format!("{settings:#}\n"), Secrecy::Secret)?;
    provision(&grafana, &args.prometheus)?;

    let provisioning = grafana.join("provisioning");
    let (config, provisioning) = (text(&config)?, text(&provisioning)?);
    let written = json!({"prometheus": config, "grafana": provisioning, "user": user});
    print(&args.admin, &written, || {
        let user = user.map(|name| format!("Prometheus logs in as the user {name}\n"));
        let trust = |file: PathBuf| {
            format!(
                "Its certificate authority: {}\n",
                printable(&file.to_string_lossy())
            )
        };
        format!(
            "Prometheus configuration: {}\n{}Grafana provisioning: {}\n{}",
            printable(config),
            authority.map_or_default(trust),
            printable(provisioning),
            user.unwrap_or_default()
        )
    })
}

/// The targets, and the key that gets them: that in `file`, or else that of a new user.
async fn login(client: &AdminClient, file: &Path) -> Result<(Vec<Value>, IssuedKey)> {
    let credentials = |key: &IssuedKey| RootCredentials {
        user: key.access_key.clone(),
        password: key.secret_key.clone(),
    };
    let saved = files::read_if_there(file)?;
    if let Some(key) = saved.and_then(|it| serde_json::from_str::<IssuedKey>(&it).ok())
        && let Some(targets) = client.discover(Some(&credentials(&key))).await?
    {
        return Ok((targets, key));
    }
    let name = format!("prometheus-{}", Env::real().clock.wall_ms());
    let failed = "cannot add a user for Prometheus";
    let user = AddUser {
        name: name.clone(),
        ..AddUser::default()
    };
    let key: IssuedKey = client.post("users", &user).await.context(failed)?;
    let holder = Holder::User(name.clone());
    let attached = client.post::<Value>("policies/monitor/attach", &holder);
    attached.await.context(failed)?;
    files::replace(file, &serde_json::to_vec(&key)?, Secrecy::Secret)?;
    for _ in 0..LOGIN_ATTEMPTS {
        if let Some(targets) = client.discover(Some(&credentials(&key))).await? {
            return Ok((targets, key));
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    let remove = format!("users/{name}/remove");
    client.post::<Value>(&remove, &json!({})).await?;
    bail!(
        "Prometheus cannot log in at {}: the metrics need credentials, and HTTP Basic is refused. \
         Turn on `basic_auth`",
        client.url()
    )
}

/// Whether the cluster is on this host alone, and the command has reached it on loopback.
fn is_local(url: &str, targets: &[Value]) -> bool {
    let addresses = targets
        .iter()
        .filter_map(|group| group["targets"][0].as_str());
    let mut all = addresses.chain(url.split_once("://").map(|(_, address)| address));
    all.all(|address| !super::discloses_token(&format!("http://{address}")))
}

/// `first`, and the URLs of enclosures. Without `first`, it takes any process.
fn discovery_urls(first: Option<&str>, targets: &[Value]) -> Vec<String> {
    let url = |group: &Value| {
        let labels = &group["labels"];
        let (scheme, address) = (
            labels["__scheme__"].as_str()?,
            group["targets"][0].as_str()?,
        );
        (first.is_none() || labels["role"] == "enclosure").then(|| format!("{scheme}://{address}"))
    };
    let others = targets.iter().filter_map(url);
    let others = others.filter(|url| Some(url.as_str()) != first);
    let urls = first.map(str::to_owned).into_iter().chain(others);
    Vec::from_iter(urls.take(DISCOVERY_URLS))
}

/// Prometheus needs `access`, the credentials and the authority, for discovery and for scraping.
fn scrape_config(urls: &[String], access: &Value) -> Value {
    let source = |url: &String| {
        let mut source = access.clone();
        source["url"] = json!(format!("{url}/prometheus/targets"));
        source["refresh_interval"] = json!("10s");
        source
    };
    let mut job = access.clone();
    job["job_name"] = json!("enfilade");
    job["honor_labels"] = json!(true);
    job["http_sd_configs"] = urls.iter().map(source).collect();
    // The operator's own files list NAS volumes. They speak plain HTTP, and get no password.
    let volumes = json!({
        "job_name": "enfilade-nas",
        "honor_labels": true,
        "file_sd_configs": [{"files": ["targets/*.yml"]}],
        "relabel_configs": [{"target_label": "job", "replacement": "enfilade"}],
    });
    json!({
        "global": {"scrape_interval": SCRAPE_INTERVAL, "evaluation_interval": SCRAPE_INTERVAL},
        "rule_files": ["alerts.yml"],
        "scrape_configs": [job, volumes],
    })
}

/// Writes the dashboards, and the files that make Grafana load them and find Prometheus.
fn provision(folder: &Path, prometheus: &str) -> Result<()> {
    let dashboards = folder.join("dashboards");
    for (name, dashboard) in DASHBOARDS {
        let file = dashboards.join(format!("{name}.json"));
        write(&file, dashboard, Secrecy::Public)?;
    }
    // Grafana expands environment variables in these files.
    let literal = |text: &str| text.replace('$', "$$");
    let source = json!({
        "name": "Prometheus",
        "type": "prometheus",
        "access": "proxy",
        "url": literal(prometheus),
        "isDefault": true,
        "jsonData": {"timeInterval": SCRAPE_INTERVAL},
    });
    let provider = json!({
        "name": "enfilade",
        "folder": "Enfilade",
        "type": "file",
        "options": {"path": literal(text(&dashboards)?)},
    });
    for (kind, key, item) in [
        ("datasources", "datasources", source),
        ("dashboards", "providers", provider),
    ] {
        let file = folder.join("provisioning").join(kind).join("enfilade.yml");
        let settings = json!({"apiVersion": 1, key: [item]});
        write(&file, &format!("{settings:#}\n"), Secrecy::Public)?;
    }
    Ok(())
}

fn write(file: &Path, content: &str, secrecy: Secrecy) -> Result<()> {
    if let Some(folder) = file.parent() {
        let made = std::fs::create_dir_all(folder);
        made.with_context(|| format!("cannot create {}", folder.display()))?;
    }
    files::replace(file, content.as_bytes(), secrecy)
}

fn text(path: &Path) -> Result<&str> {
    let invalid = || format!("{} is not UTF-8; choose another path", path.display());
    path.to_str().with_context(invalid)
}
