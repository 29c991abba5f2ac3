//! `enfilade completions` and `enfilade man`, which describe the command line to a shell and to
//! `man`.

use std::path::PathBuf;

use anyhow::{Context as _, Result};
use clap::Args;
use clap_complete::Shell;
use enfilade_cli::commands::say;

use super::help;

/// Arguments of `completions`.
#[derive(Debug, Clone, Args)]
pub(crate) struct CompletionsArgs {
    /// Shell that will load the script.
    shell: Shell,
}

/// Arguments of `man`.
#[derive(Debug, Clone, Args)]
pub(crate) struct ManArgs {
    /// Folder for the pages, such as /usr/local/share/man/man1; it is created if necessary.
    #[arg(value_name = "DIR")]
    folder: PathBuf,
}

/// Prints the completion script for a shell.
pub(crate) fn completions(args: &CompletionsArgs) -> Result<()> {
    // The generator panics if a write fails, so it writes to memory.
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut help::command(), "enfilade", &mut script);
    say(&String::from_utf8_lossy(&script))
}

/// Writes one man page for each command.
pub(crate) fn man(args: &ManArgs) -> Result<()> {
    std::fs::create_dir_all(&args.folder)
        .and_then(|()| clap_mangen::generate_to(help::command(), &args.folder))
        .with_context(|| format!("cannot write man pages to {}", args.folder.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nested_commands_get_a_page_without_their_hidden_flags() {
        let temporary = tempfile::tempdir().unwrap();
        let folder = temporary.path().join("man1");
        let page = |name: &str| std::fs::read_to_string(folder.join(name)).unwrap();
        let args = ManArgs {
            folder: folder.clone(),
        };
        man(&args).unwrap();
        assert!(page("enfilade.1").contains(r"enfilade\-cluster(1)"));
        assert!(page("enfilade-cluster-create.1").contains(r"\-\-drives"));
        assert!(!page("enfilade-node.1").contains("supervised"));
    }
}
