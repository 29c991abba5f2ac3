//! Lists the top-level commands by task. clap itself has only one heading for subcommands.

use std::fmt::Write as _;

use clap::{Command, CommandFactory as _};

use super::Cli;

/// The headings of `--help` and of the command reference, with their commands in order.
pub(super) const GROUPS: [(&str, &[&str]); 8] = [
    (
        "Run a cluster",
        &[
            "up", "cluster", "join", "node", "security", "settings", "upgrade",
        ],
    ),
    (
        "Watch it",
        &[
            "status",
            "events",
            "top",
            "doctor",
            "monitoring",
            "job",
            "volume",
            "support-bundle",
        ],
    ),
    (
        "Change its hardware",
        &["drive", "enclosure", "chain", "plan", "rebalance"],
    ),
    (
        "Manage buckets",
        &[
            "bucket", "import", "object", "search", "class", "quota", "qos", "nas", "share",
        ],
    ),
    ("Keep data elsewhere", &["tier", "replication", "remote"]),
    (
        "Control access and encryption",
        &[
            "user", "group", "key", "policy", "role", "oidc", "keyring", "kms",
        ],
    ),
    ("Maintain the metadata", &["meta", "partition"]),
    ("Tools", &["bench", "memory", "size", "completions", "man"]),
];

/// The command line, with its commands in the order and under the headings of [`GROUPS`].
pub(crate) fn command() -> Command {
    let names = || GROUPS.iter().flat_map(|(_, names)| *names);
    let command = ignoring_case(Cli::command()).mut_subcommands(|one| {
        let position = names().position(|name| *name == one.get_name());
        one.display_order(position.unwrap_or(usize::MAX))
    });
    let styles = command.get_styles();
    let (header, literal) = (styles.get_header(), styles.get_literal());
    let width = names().map(|name| name.len()).max().unwrap_or(0);
    let mut text = "{about-with-newline}\n{usage-heading} {usage}\n".to_owned();
    for (heading, names) in GROUPS {
        let _ = writeln!(text, "\n{header}{heading}:{header:#}");
        for name in names {
            let about = command.find_subcommand(name).and_then(Command::get_about);
            let about = about.map(ToString::to_string).unwrap_or_default();
            let _ = writeln!(text, "  {literal}{name:width$}{literal:#}  {about}");
        }
    }
    let _ = write!(
        text,
        "\n{header}Options:{header:#}\n{{options}}\n\n`enfilade help COMMAND` describes a command."
    );
    command.help_template(text)
}

/// Lets every argument that has a list of values take them in any letter case.
fn ignoring_case(command: Command) -> Command {
    let command = command.mut_args(|arg| match has_choices(&arg) {
        true => arg.ignore_case(true),
        false => arg,
    });
    command.mut_subcommands(ignoring_case)
}

fn has_choices(arg: &clap::Arg) -> bool {
    arg.get_action().takes_values() && !arg.get_possible_values().is_empty()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_command_is_in_exactly_one_group() {
        let command = Cli::command();
        let mut defined: Vec<&str> = command.get_subcommands().map(Command::get_name).collect();
        let mut grouped: Vec<&str> = GROUPS
            .iter()
            .flat_map(|(_, names)| names.to_vec())
            .collect();
        defined.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, defined);
    }

    #[test]
    fn only_the_help_of_the_program_has_the_headings() {
        let help = |line: &str| {
            let shown = command().try_get_matches_from(line.split(' '));
            shown.unwrap_err().to_string()
        };
        for line in ["enfilade -h", "enfilade --help", "enfilade help"] {
            let text = help(line);
            let first = "\nRun a cluster:\n  up              Runs an embedded cluster";
            assert!(text.contains(first) && text.contains("--version"), "{text}");
        }
        let text = help("enfilade drive --help");
        assert!(text.starts_with("Lists, adds, labels"), "{text}");
        assert!(
            text.contains("  drain ") && text.contains("  rebuild-index "),
            "{text}"
        );
        assert!(!text.contains("Run a cluster"), "{text}");
    }

    #[test]
    fn every_listed_value_is_accepted_in_upper_case() {
        let mut unvisited = vec![command()];
        while let Some(one) = unvisited.pop() {
            unvisited.extend(one.get_subcommands().cloned());
            for arg in one.get_arguments().filter(|arg| has_choices(arg)) {
                let alone = clap::Arg::new("value")
                    .value_parser(arg.get_value_parser().clone())
                    .ignore_case(arg.is_ignore_case_set());
                for value in arg.get_possible_values() {
                    let line = ["test".to_owned(), value.get_name().to_uppercase()];
                    let parsed = Command::new("test").arg(&alone).try_get_matches_from(line);
                    assert!(parsed.is_ok(), "{} {}", one.get_name(), arg.get_id());
                }
            }
        }
    }
}
