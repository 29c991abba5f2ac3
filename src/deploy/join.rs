//! `enfilade join`: makes this host a new enclosure or gateway of an existing cluster.

use std::ffi::OsString;
use std::io::{BufRead as _, IsTerminal as _, Read as _};
use std::os::unix::process::CommandExt as _;
use std::process::Command;

use anyhow::{Context as _, Result, bail, ensure};
use clap::Args;
use enfilade_admin::client::AdminClient;
use enfilade_admin::join::enrolment;
use enfilade_admin::join::token::JoinToken;
use enfilade_admin::local::host_name;
use enfilade_admin::model::join::ChainMembers;
use enfilade_host::credentials::RootCredentials;
use enfilade_placement::{ChainId, EnclosureId, Topology};

use super::host::{Host, HostArgs, Joining, Membership};

/// The longest line that is read as a token from standard input.
const TOKEN_BYTES_MAX: u64 = 4096;

/// Carries the token across [`hide_token`].
const TOKEN_VARIABLE: &str = "ENFILADE_JOIN_TOKEN";

/// Flags of `join`.
#[derive(Debug, Clone, Args)]
#[command(mut_arg("drives", |it| it.required(false).required_unless_present("gateway")))]
pub(crate) struct JoinArgs {
    /// Join token from `enfilade cluster token join`, or `-` to read it from standard input.
    token: String,
    #[command(flatten)]
    host: HostArgs,
    /// Chain to append the enclosure to; a new id starts a chain [default: the only chain].
    #[arg(long, value_name = "ID")]
    chain: Option<ChainId>,
    /// Enclosure that this one is cabled to, which must be the last of its chain.
    #[arg(long, value_name = "ENCLOSURE")]
    after: Option<EnclosureId>,
    /// Takes over the number and position of a stopped enclosure [default: of the one whose drives
    /// this host has].
    #[arg(long, value_name = "ENCLOSURE", conflicts_with_all = ["chain", "after"])]
    replace: Option<u32>,
    /// Makes this host a gateway without drives, instead of an enclosure.
    #[arg(long, conflicts_with_all = ["drives", "chain", "after", "replace"])]
    gateway: bool,
}

/// If the token is an argument, replaces this process by one that has it in its environment. Every
/// user can read the arguments, and a node in the foreground keeps them for life.
///
/// # Errors
/// When the program cannot be executed again.
pub(crate) fn hide_token(args: &JoinArgs) -> Result<()> {
    if args.token == "-" {
        return Ok(());
    }
    let masked = |word: OsString| {
        if word == *args.token {
            "-".into()
        } else {
            word
        }
    };
    let mut again = Command::new(std::env::current_exe()?);
    again.args(std::env::args_os().skip(1).map(masked));
    Err(again.env(TOKEN_VARIABLE, &args.token).exec()).context("cannot hide the join token")
}

/// Fetches the cluster's secrets, sets up the host and starts its node.
///
/// # Errors
/// When a check fails, in which case nothing has changed, or a later step does.
pub(crate) async fn run(args: JoinArgs) -> Result<()> {
    let machine = std::fs::read_to_string("/etc/machine-id").unwrap_or_default();
    let holder = format!("{machine} {} {:?}", host_name(), args.host.config);
    let token = read_token()?.held_by(&holder);
    let flags = format!("{:?} {:?} {:?}", args.chain, args.after, args.replace);
    let host = Host::inspect(args.host, false, &flags)?;
    let (admission, local) = enrolment::redeem(&token, &[]).await?;
    // An interrupted command has chosen the chain already, and a replacement keeps its own.
    let chain = match choose_chain(&admission.chains, args.chain, args.after) {
        Err(error) if host.is_configured() && args.after.is_some() => return Err(error),
        chosen => chosen,
    };
    let membership = Membership {
        token: admission.token.parse()?,
        credentials: RootCredentials::new(admission.root_user, admission.root_password)?,
        tls: admission.tls,
        chain: chain.map_err(|error| format!("{error:#}")),
        metadata: admission.metadata,
        joining: Some(Joining {
            token,
            enclosures: admission.enclosures,
            drives: admission.drives,
            replace: args.replace,
            is_gateway: args.gateway,
            sets_audit: admission.sets_audit,
        }),
        settings: None,
    };
    let config = host.install(&membership, || Ok(local)).await?;
    let advice = async |client: &AdminClient, id| Ok(check_place(client, id, args.after).await);
    host.start(&config, None, advice).await
}

/// Returns a warning if another host took the place behind `after` while this one was starting.
async fn check_place(
    client: &AdminClient,
    id: Option<EnclosureId>,
    after: Option<EnclosureId>,
) -> String {
    let Some((id, after)) = id.zip(after) else {
        return String::new();
    };
    let topology: Topology = match client.get("topology").await {
        Ok(topology) => topology,
        Err(error) => return format!("warning: cannot confirm the position: {error:#}\n"),
    };
    let position = |id| topology.enclosures.get(&id).map(|one| one.position);
    if position(id) == position(after).map(|position| position + 1) {
        return String::new();
    }
    format!(
        "warning: another enclosure joined behind enclosure {after} first, so enclosure {id} is \
         further along the chain; correct that with `enfilade chain order`\n"
    )
}

fn read_token() -> Result<JoinToken> {
    if let Ok(token) = std::env::var(TOKEN_VARIABLE) {
        return token.parse();
    }
    if std::io::stdin().is_terminal() {
        eprint!("Join token: ");
    }
    let mut line = String::new();
    let mut input = std::io::stdin().lock().take(TOKEN_BYTES_MAX);
    let read = input.read_line(&mut line);
    read.context("cannot read the join token from standard input")?;
    line.parse()
}

/// The chain at whose end the enclosure joins.
fn choose_chain(
    chains: &ChainMembers,
    chain: Option<ChainId>,
    after: Option<EnclosureId>,
) -> Result<ChainId> {
    let Some(after) = after else {
        let mut ids = chains.keys();
        return match (chain, ids.next(), ids.next()) {
            (Some(chain), ..) | (None, Some(&chain), None) => Ok(chain),
            _ => bail!("the cluster has several chains: pass --chain or --after"),
        };
    };
    let found = chains.iter().find(|(_, members)| members.contains(&after));
    let (&found, members) = found.with_context(|| {
        format!("--after: enclosure {after} does not exist; see `enfilade enclosure list`")
    })?;
    ensure!(
        chain.is_none_or(|chain| chain == found),
        "--after: enclosure {after} is in chain {found}, which differs from --chain"
    );
    let last = members.last().unwrap_or(&after);
    ensure!(
        *last == after,
        "--after: enclosure {after} is not the last of chain {found}, and a chain grows only at \
         its end. Pass --after {last}, and then correct the positions with `enfilade chain order`"
    );
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn choose(chains: &[&[u32]], chain: Option<u32>, after: Option<u32>) -> Result<u32, String> {
        let members = |ids: &&[u32]| ids.iter().copied().map(EnclosureId::new).collect();
        let chains = (1..).map(ChainId::new).zip(chains.iter().map(members));
        let (chain, after) = (chain.map(ChainId::new), after.map(EnclosureId::new));
        let chosen = choose_chain(&chains.collect(), chain, after);
        chosen.map(ChainId::get).map_err(|error| error.to_string())
    }

    #[test]
    fn an_enclosure_joins_at_the_end_of_an_unambiguous_chain() {
        assert_eq!(choose(&[&[1, 2]], None, None), Ok(1));
        let two: &[&[u32]] = &[&[1, 3], &[2, 4]];
        assert_eq!(choose(two, Some(3), None), Ok(3));
        assert_eq!(choose(two, None, Some(4)), Ok(2));
        assert_eq!(choose(two, Some(1), Some(3)), Ok(1));
        for (chain, after, part) in [
            (None, None, "several chains"),
            (None, Some(9), "does not exist"),
            (Some(1), Some(4), "is in chain 2"),
            (None, Some(1), "--after 3"),
        ] {
            let error = choose(two, chain, after).unwrap_err();
            assert!(error.contains(part), "{error}");
        }
    }
}
