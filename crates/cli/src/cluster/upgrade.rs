//! `enfilade upgrade`: shows feature levels and finishes a rolling upgrade.

use anyhow::Result;
use clap::Subcommand;
use enfilade_admin::model::states::RoleKind;
use enfilade_admin::model::{RoleLevel, Upgrade};
use enfilade_meta::api::level::Level;

use crate::AdminArgs;
use crate::commands::{client, print, show};
use crate::render::printable;

const CLOSE: &str = "it serves https, and still plaintext and open metrics to any host: move the \
                     clients that `enfilade status` lists, then run `enfilade security close`\n";

/// Subcommands of `upgrade`.
#[derive(Debug, Subcommand)]
pub enum UpgradeCommand {
    /// Shows the cluster's feature level and the newest level that each process supports.
    Status(AdminArgs),
    /// Raises the cluster to the newest level once all processes support it. Cannot be undone.
    Finish(AdminArgs),
}

/// Runs `enfilade upgrade`.
pub(crate) async fn run(command: &UpgradeCommand) -> Result<()> {
    match command {
        UpgradeCommand::Status(args) => show(args, "upgrade", format_upgrade).await,
        UpgradeCommand::Finish(args) => {
            let nothing = serde_json::json!({});
            let now: Upgrade = client(args)?.post("upgrade/finish", &nothing).await?;
            print(args, &now, || {
                let level = now.level;
                let next = if now.open { CLOSE } else { "" };
                format!(
                    "the cluster is at level {level}, the newest that its processes support\n{next}"
                )
            })
        }
    }
}

/// Formats the output of `upgrade status`.
pub(crate) fn format_upgrade(upgrade: &Upgrade) -> String {
    let (level, newest) = (upgrade.level, upgrade.newest);
    let mut text = format!("level {level}\n");
    if Level::new(level) < Level::FLOOR {
        text.push_str(
            "the cluster raises its level by itself once all processes run this release; wait \
             until `enfilade status --check` succeeds\n",
        );
    } else if newest > level && upgrade.behind.is_empty() {
        text.push_str(&format!(
            "all processes support level {newest}: run `enfilade upgrade finish` to raise the \
             cluster to it; processes cannot be downgraded afterwards\n"
        ));
    }
    for why in &upgrade.behind {
        text.push_str(&format!("- {why}\n"));
    }
    // A process has a gateway id for each start and each use, so only those that lag are news.
    let is_news = |role: &&RoleLevel| role.role != RoleKind::Gateway || role.newest < newest;
    let roles = upgrade.roles.iter().filter(is_news).map(|role| {
        let (name, id) = (&role.role, &role.id);
        let (newest, age) = (role.newest, role.age_seconds);
        format!("{name:<8} {id:<32} up to level {newest}, last seen {age} s ago\n")
    });
    text.extend(roles);
    for process in &upgrade.processes {
        let version = process
            .version
            .as_deref()
            .map_or("does not respond".to_owned(), |it| format!("runs {it}"));
        text.push_str(&printable(&format!(
            "process  {:<32} {version}",
            process.address
        )));
        text.push('\n');
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finishing_is_offered_only_at_the_floor_and_when_no_process_is_behind() {
        let offered = |level, behind: Vec<String>| {
            let upgrade = Upgrade {
                level,
                newest: 5,
                behind,
                roles: Vec::new(),
                processes: Vec::new(),
                open: false,
            };
            format_upgrade(&upgrade).contains("upgrade finish")
        };
        assert!(offered(4, Vec::new()));
        assert!(!offered(3, Vec::new()));
        assert!(!offered(
            4,
            vec!["gateway 7 supports only level 4".to_owned()]
        ));
    }
}
