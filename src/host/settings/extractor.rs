//! The external extractor: the `[extractor]` section of a node's configuration, and of `up`'s.
//!
//! It names a program to run, so no flag, environment variable or request can set it.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use anyhow::{Context as _, Result, anyhow};
use enfilade_formats::External;
use serde::Deserialize;

use crate::files;

/// The name of the section.
pub(crate) const SECTION: &str = "extractor";

/// The optional configuration file of `up`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct UpConfig {
    extractor: Option<External>,
}

/// Validates the section.
///
/// # Errors
/// Names the invalid setting.
pub(crate) fn check(external: &External) -> Result<()> {
    let checked = external.validate();
    checked.map_err(|why| anyhow!("invalid [{SECTION}] section: {why}"))
}

/// The section's program if it is not an executable file. That is no reason to keep a node's drives
/// out of service, so the caller only warns.
pub fn missing_program(external: &External) -> Option<&str> {
    let program = external.command.first()?;
    let is_executable = |path: &Path| {
        let found = path.metadata();
        found.is_ok_and(|file| file.is_file() && file.permissions().mode() & 0o111 != 0)
    };
    let folders = std::env::var_os("PATH").unwrap_or_default();
    let exists = match program.contains('/') {
        true => is_executable(Path::new(program)),
        false => std::env::split_paths(&folders).any(|folder| is_executable(&folder.join(program))),
    };
    (!exists).then_some(program)
}

/// Reads the section from the configuration file of `up`; `None` if either is absent.
///
/// # Errors
/// When the file cannot be read, has unknown keys, or is invalid.
pub fn load(path: &Path) -> Result<Option<External>> {
    let Some(text) = files::read_if_there(path)? else {
        return Ok(None);
    };
    let parse = || {
        let config: UpConfig = toml::from_str(&text)?;
        config.extractor.iter().try_for_each(check)?;
        anyhow::Ok(config.extractor)
    };
    parse().with_context(|| path.display().to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_that_cannot_run_is_named() {
        for (program, is_missing) in [
            ("sh", false),
            ("/bin/sh", false),
            ("/bin", true),
            ("no-such-program", true),
        ] {
            let external = toml::from_str(&format!("command = ['{program}']")).unwrap();
            assert_eq!(missing_program(&external), is_missing.then_some(program));
        }
    }

    #[test]
    fn the_file_is_optional_and_an_error_names_it() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("config.toml");
        assert!(load(&path).unwrap().is_none());
        let read = |text: &str| {
            std::fs::write(&path, text).unwrap();
            load(&path).map_err(|error| format!("{error:#}"))
        };
        assert!(read("").unwrap().is_none());
        let saved = "\u{feff}[extractor]\r\ncommand = ['/bin/cat', '-']\r\n";
        assert_eq!(read(saved).unwrap().unwrap().command, ["/bin/cat", "-"]);
        for text in [
            "[extractor]\ncommand = []",
            "[extractor]\ncommand = 'cat -'",
            "[extracter]\ncommand = ['/bin/cat']",
        ] {
            assert!(read(text).unwrap_err().contains("config.toml"), "{text}");
        }
    }
}
