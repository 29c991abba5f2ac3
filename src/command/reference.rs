//! Generates docs/reference/cli.md from the definitions of the commands.

use std::fmt::Write as _;
use std::path::Path;

use clap::builder::StyledStr;
use clap::{Arg, ArgAction, Args as _, Command};
use enfilade_cli::AdminArgs;

use super::help::{self, GROUPS};

const INTRODUCTION: &str = "\
# Command reference

This page is generated from the help texts of `enfilade`.
[The command line](../concepts/command-line.md) describes sizes, durations, credentials and files.

## Admin commands

The commands marked *(admin)* call the [admin API](admin-api.md), and take these flags:

";

fn page() -> String {
    let (root, shared) = (help::command(), AdminArgs::augment_args(Command::new("")));
    let mut text = INTRODUCTION.to_owned();
    text.extend(
        shared
            .get_arguments()
            .map(|one| format!("- {}\n", argument(one))),
    );
    for (heading, names) in GROUPS {
        writeln!(text, "\n## {heading}").unwrap();
        for name in names {
            writeln!(text, "\n### `enfilade {name}`\n").unwrap();
            describe(
                &mut text,
                name,
                root.find_subcommand(name).unwrap(),
                &shared,
            );
        }
    }
    text
}

/// Appends a command with its arguments, and then its subcommands.
fn describe(text: &mut String, path: &str, command: &Command, shared: &Command) {
    let has = |command: &Command, arg: &Arg| {
        command
            .get_arguments()
            .any(|one| one.get_id() == arg.get_id())
    };
    let is_admin = shared.get_arguments().all(|one| has(command, one));
    let own = command.get_arguments();
    let own = own.filter(|one| !(one.is_hide_set() || is_admin && has(shared, one)));
    let own: Vec<&Arg> = own.collect();
    let mut usage = path.to_owned();
    for one in &own {
        if one.is_required_set() {
            write!(usage, " {}", syntax(one)).unwrap();
        } else if one.is_positional() {
            write!(usage, " [{}]", syntax(one)).unwrap();
        }
    }
    let mark = if is_admin { " *(admin)*" } else { "" };
    let about = sentences(command.get_long_about().or(command.get_about()));
    writeln!(text, "- **`{usage}`**{mark}: {about}").unwrap();
    text.extend(own.iter().map(|one| format!("  - {}\n", argument(one))));
    for one in command.get_subcommands().filter(|one| !one.is_hide_set()) {
        describe(text, &format!("{path} {}", one.get_name()), one, shared);
    }
}

/// An argument as it is typed, such as `--profile K+M...`.
fn syntax(arg: &Arg) -> String {
    let flag = arg
        .get_long()
        .map(|long| format!("--{long}"))
        .unwrap_or_default();
    if !arg.get_action().takes_values() {
        return flag;
    }
    let value = &arg.get_value_names().unwrap()[0];
    match arg.get_action() {
        ArgAction::Append => format!("{flag} {value}..."),
        _ if arg.is_require_equals_set() => format!("{flag}[={value}]"),
        _ => format!("{flag} {value}"),
    }
    .trim_start()
    .to_owned()
}

fn argument(arg: &Arg) -> String {
    let help = sentences(arg.get_long_help().or(arg.get_help()));
    let mut text = format!("`{}`: {help}", syntax(arg));
    let mut add = |label: &str, values: Vec<String>| {
        if !values.is_empty() {
            write!(text, " {label}: {}.", values.join(", ")).unwrap();
        }
    };
    let code = |value: &std::ffi::OsStr| format!("`{}`", value.display());
    if arg.get_action().takes_values() {
        let values = arg.get_possible_values();
        let values = values.iter().filter(|one| !one.is_hide_set());
        let values = values.map(|one| match one.get_help() {
            Some(help) => format!("`{}` ({})", one.get_name(), one_line(help)),
            None => format!("`{}`", one.get_name()),
        });
        add("Values", values.collect());
        if !arg.is_hide_default_value_set() {
            add(
                "Default",
                arg.get_default_values()
                    .iter()
                    .map(|one| code(one))
                    .collect(),
            );
        }
    }
    add("Environment", Vec::from_iter(arg.get_env().map(code)));
    text.trim_end().to_owned()
}

fn one_line(help: &StyledStr) -> String {
    Vec::from_iter(help.to_string().split_whitespace()).join(" ")
}

/// clap drops the period at the end of a short text.
fn sentences(help: Option<&StyledStr>) -> String {
    let text = help.map(|help| format!("{}.", one_line(help).trim_end_matches('.')));
    text.unwrap_or_default()
}

/// `GOLDEN=write` writes the page anew.
#[test]
fn the_command_reference_matches_the_definitions() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/reference/cli.md");
    let page = page();
    if std::env::var_os("GOLDEN").is_some_and(|what| what == "write") {
        std::fs::write(&path, &page).unwrap();
    }
    let is_current = std::fs::read_to_string(&path).unwrap() == page;
    assert!(is_current, "regenerate {path:?} with GOLDEN=write");
}
