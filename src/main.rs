//! Enfilade: a distributed, erasure-coded object store for DPU-JBOFs. One binary for every role.

mod admin;
mod audit;
mod bench;
mod cli;
mod codec;
mod credentials;
mod deploy;
mod files;
mod limits;
mod memory;
mod os;
mod plural;
mod queue;
mod role;
mod settings;
mod share;
mod shell;
mod signals;
mod telemetry;
mod up;
mod version;
mod versions;

use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, Result};
use clap::Parser as _;

use cli::{Cli, Command};

/// The time that blocking tasks get to finish at shutdown before the process exits anyway.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);

fn main() -> ExitCode {
    if let Some(code) = enfilade_formats::run_if_child() {
        return code;
    }
    let cli = Cli::parse();
    let result = run(cli.command);
    telemetry::finish(result.as_ref().err());
    result.map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
}

fn run(command: Command) -> Result<()> {
    telemetry::init()?;
    match command {
        Command::Bench(command) => return bench::run(command),
        Command::Up(_)
        | Command::Node(_)
        | Command::Join(_)
        | Command::Cluster(cli::cluster::ClusterCommand::Create(_)) => codec::choose_kernel()?,
        _ => {}
    }
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build();
    let runtime = runtime.context("failed to start the async runtime")?;
    let result = runtime.block_on(dispatch(command));
    runtime.shutdown_timeout(SHUTDOWN_TIMEOUT);
    result
}

async fn dispatch(command: Command) -> Result<()> {
    match command {
        Command::Up(args) => up::run(*args).await,
        Command::Node(args) => role::process::run(args).await,
        Command::Cluster(command) => cli::cluster::run(command).await,
        Command::Join(args) => deploy::join::run(args).await,
        Command::Status(args) => cli::status::run(&args).await,
        Command::Top(args) => cli::top::run(&args).await,
        Command::Doctor(args) => cli::doctor::run(&args).await,
        Command::Drive(command) => cli::drive::run(&command).await,
        Command::Enclosure(command) => cli::enclosure::run(&command).await,
        Command::Chain(command) => cli::chain::run(&command).await,
        Command::Class(command) => cli::class::run(&command).await,
        Command::Volume(command) => cli::volume::run(&command).await,
        Command::Rebalance(command) => cli::rebalance::run(&command).await,
        Command::Plan(command) => cli::plan::run(&command).await,
        Command::Search(args) => cli::search::run(&args).await,
        Command::Object(command) => cli::object::run(&command).await,
        Command::Job(command) => cli::job::run(&command).await,
        Command::Qos(command) => cli::qos::run(&command).await,
        Command::Quota(command) => cli::quota::run(&command).await,
        Command::Settings(command) => cli::settings::run(&command).await,
        Command::Partition(command) => cli::partition::run(&command).await,
        Command::Upgrade(command) => cli::upgrade::run(&command).await,
        Command::Meta(command) => cli::meta::run(&command).await,
        Command::Bucket(command) => cli::bucket::run(&command).await,
        Command::Replication(command) => cli::replication::run(command).await,
        Command::Tier(command) => cli::tier::run(command).await,
        Command::Remote(command) => cli::remote::run(&command).await,
        Command::Share(command) => cli::share::run(command).await,
        Command::User(command) => cli::identity::user::run(command).await,
        Command::Group(command) => cli::identity::group::run(command).await,
        Command::Key(command) => cli::identity::key::run(command).await,
        Command::Policy(command) => cli::identity::policy::run(command).await,
        Command::Role(command) => cli::identity::role::run(command).await,
        Command::Oidc(command) => cli::identity::oidc::run(command).await,
        Command::Keyring(command) => cli::keyring::run(&command).await,
        Command::Kms(command) => cli::keyring::run_kms(&command).await,
        Command::Bench(command) => bench::run(command),
        Command::Memory(args) => memory::run(&args),
        Command::Completions(args) => cli::manual::completions(&args),
        Command::Man(args) => cli::manual::man(&args),
    }
}
