//! `enfilade doctor`: checks ports, clocks, kernels, devices and limits, and says what to change.

mod this_host;

use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use clap::Args;
use enfilade_admin::doctor::judge::Findings;
use enfilade_admin::local::host_name;
use enfilade_admin::model::doctor::Diagnosis;
use enfilade_admin::model::health::Finding;
use enfilade_admin::model::health::Severity;
use enfilade_admin::status::codes;
use enfilade_cli::commands::{client, client_of, print, signer};
use enfilade_cli::render::printable;
use enfilade_cli::{ADMIN_DEFAULT, AdminArgs};
use enfilade_host::layout::{DATA_DEFAULT, Layout};
use enfilade_host::settings::NodeConfig;

use crate::deploy::drives::pattern;
use crate::role::CONFIG_DEFAULT;

/// Long enough for a few hundred enclosures that all time out.
const DIAGNOSIS_TIMEOUT: Duration = Duration::from_secs(60);

/// The subjects that the text lists for each finding; `--json` lists all.
const SUBJECTS_SHOWN: usize = 6;

/// Flags of `doctor`.
#[derive(Debug, Clone, Args)]
pub(crate) struct DoctorArgs {
    /// Configuration of this host's node [default: /etc/enfilade/node.toml, if it exists].
    #[arg(long, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    /// Also checks these folders or block devices on this host, such as '/mnt/nvme*'.
    #[arg(long, value_name = "PATTERN", num_args = 1..)]
    pub(crate) drives: Vec<PathBuf>,
    /// Checks only this host, without asking the admin API.
    #[arg(long)]
    pub(crate) local: bool,
    /// Exits with status 1 on warnings too.
    #[arg(long)]
    pub(crate) strict: bool,
    #[command(flatten)]
    pub(crate) admin: AdminArgs,
}

impl DoctorArgs {
    /// Whether `--admin` or `--data` names the cluster to check.
    fn names_cluster(&self) -> bool {
        self.admin.admin != ADMIN_DEFAULT || self.admin.data != Path::new(DATA_DEFAULT)
    }

    /// The configuration file of this host's node, if it has one.
    fn config_file(&self) -> Option<&Path> {
        let default = Path::new(CONFIG_DEFAULT);
        // An unreadable folder counts as a configuration, so that the error is reported.
        let applies = !self.names_cluster() && default.try_exists().unwrap_or(true);
        self.config.as_deref().or(applies.then_some(default))
    }
}

/// Runs `enfilade doctor`.
pub(crate) async fn run(args: &DoctorArgs) -> Result<()> {
    let mut drives = Vec::new();
    for paths in &args.drives {
        let expanded = pattern::expand(paths);
        drives.extend(expanded.with_context(|| format!("--drives {paths:?}"))?);
    }
    let (mut findings, name) = (Findings::default(), format!("this host ({})", host_name()));
    let config = args.config_file().and_then(|path| {
        let loaded = NodeConfig::load(path).inspect_err(|error| {
            let problem = format!("the configuration cannot be loaded: {error:#}");
            let advice = "correct the file, or run the command as a user who can read it";
            findings.add(
                (Severity::Failure, codes::CONFIGURATION_UNREADABLE),
                &name,
                problem,
                advice,
            );
        });
        loaded.ok()
    });
    let mut diagnosis = Diagnosis::default();
    if !args.local {
        match ask_cluster(args, config.as_ref()).await {
            Ok(answer) => diagnosis = answer,
            Err(error) => no_cluster(&mut findings, &name, args, &error),
        }
    }
    let is_stopped = config
        .as_ref()
        .is_some_and(|one| !this_host::is_running(one));
    if diagnosis.enclosures == 0 || is_stopped || !drives.is_empty() {
        this_host::check(&mut findings, &name, config.as_ref(), drives).await?;
        diagnosis.examined.push(name);
    }
    diagnosis.findings.extend(findings.finish());
    diagnosis.findings.sort_by_key(|one| one.severity);
    print(&args.admin, &diagnosis, || text(&diagnosis))?;
    let fatal = |severity| args.strict || severity == Severity::Failure;
    let passed = !diagnosis.findings.iter().any(|one| fatal(one.severity));
    ensure!(passed, "the checks found {}", totals(&diagnosis));
    Ok(())
}

async fn ask_cluster(args: &DoctorArgs, config: Option<&NodeConfig>) -> Result<Diagnosis> {
    let client = match config.filter(|_| !args.names_cluster()) {
        Some(config) => client_of(config, args.admin.ca_cert.as_deref())?,
        None => client(&args.admin)?,
    };
    let answer = tokio::time::timeout(DIAGNOSIS_TIMEOUT, client.get("doctor")).await;
    answer.with_context(|| format!("the request to {} timed out", client.url()))?
}

/// Reports that no cluster responded. That is a failure unless nothing suggests that one exists.
fn no_cluster(findings: &mut Findings, name: &str, args: &DoctorArgs, error: &anyhow::Error) {
    let has_credentials = signer(&Layout::new(&args.admin.data).credentials()).is_ok();
    if has_credentials || args.names_cluster() || args.config_file().is_some() {
        let problem = format!("the cluster could not be checked: {error:#}");
        let advice = "check that the node runs this release and accepts the credentials \
                      (`journalctl -u enfilade`), or ask another node with --admin";
        findings.add(
            (Severity::Failure, codes::CLUSTER_UNCHECKED),
            name,
            problem,
            advice,
        );
    } else {
        let problem =
            "this host has no node configuration or credentials, so no cluster was checked";
        let advice = "run `enfilade cluster create` or `enfilade join`, name a cluster with \
                      --admin or --config, or pass --local";
        findings.add(
            (Severity::Warning, codes::CLUSTER_UNCHECKED),
            name,
            problem,
            advice,
        );
    }
}

/// The findings that differ only in their subjects, which the text shows as one.
fn groups(diagnosis: &Diagnosis) -> impl Iterator<Item = &[Finding]> {
    let is_same = |a: &Finding, b: &Finding| {
        (a.severity, &a.problem, &a.advice) == (b.severity, &b.problem, &b.advice)
    };
    diagnosis.findings.chunk_by(is_same)
}

fn text(diagnosis: &Diagnosis) -> String {
    let mut text = String::new();
    for group in groups(diagnosis) {
        let finding = &group[0];
        let severity = match finding.severity {
            Severity::Failure => "FAILURE",
            Severity::Warning => "warning",
        };
        let problem = printable(&format!("{}: {}", finding.code, finding.problem));
        let _ = writeln!(text, "{severity}  {problem}");
        let subjects = Vec::from_iter(group.iter().map(|one| one.subject.clone()));
        let _ = writeln!(text, "  where  {}", list(&subjects));
        let next = || format!("{} Run `{}`", finding.impact, finding.command);
        let advice = finding.advice.clone().unwrap_or_else(next);
        let _ = writeln!(text, "  fix    {}\n", printable(&advice));
    }
    let _ = writeln!(text, "checked  {}", list(&diagnosis.examined));
    let _ = writeln!(text, "found    {}", totals(diagnosis));
    text
}

/// The first few names, one per line.
fn list(names: &[String]) -> String {
    let shown = names.iter().take(SUBJECTS_SHOWN);
    let mut lines: Vec<String> = shown.map(|name| printable(name)).collect();
    if names.len() > SUBJECTS_SHOWN {
        lines.push(format!("and {} more", names.len() - SUBJECTS_SHOWN));
    }
    lines.join("\n         ")
}

fn totals(diagnosis: &Diagnosis) -> String {
    let count = |severity, noun| {
        let groups = groups(diagnosis);
        match groups.filter(|group| group[0].severity == severity).count() {
            1 => format!("1 {noun}"),
            count => format!("{count} {noun}s"),
        }
    };
    let failures = count(Severity::Failure, "failure");
    format!("{failures} and {}", count(Severity::Warning, "warning"))
}
