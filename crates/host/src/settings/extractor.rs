//! External extractors: the `[extractor]` and `[[extractors]]` sections of a node's configuration,
//! and of `up`'s.
//!
//! They name programs to run, so no flag, environment variable or request can set them.

use std::collections::BTreeSet;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, ensure};
use enfilade_formats::{External, Program};
use serde::{Deserialize, Serialize};

use super::Capacity;
use crate::{files, parse};

/// The names of the sections.
pub(crate) const SECTIONS: [&str; 2] = ["extractor", "extractors"];

/// `[extractor]` has fields of these names.
const RESERVED: [&str; 4] = ["audio", "error", "format", "video"];
const NAME_MAX: usize = 32;
const MEMORY_MIN: u64 = 16 << 20;
const CPU_MAX: Duration = Duration::from_secs(3600);

/// The extractors of a process. It is also the optional configuration file of `up`.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Extractors {
    pub extractor: Option<External>,
    #[serde(default)]
    pub extractors: Vec<ExtractorConfig>,
}

/// An `[[extractors]]` section. [`Program`] describes the keys.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ExtractorConfig {
    name: String,
    command: Vec<String>,
    #[serde(default)]
    types: Vec<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    memory: Option<Capacity>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    cpu: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    whole_up_to: Option<Capacity>,
    #[serde(default)]
    stay_alive: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    network: bool,
}

impl ExtractorConfig {
    fn program(&self) -> Result<Program> {
        let name = self.name.as_str();
        let is_allowed = |c: char| matches!(c, 'a'..='z' | '0'..='9' | '_');
        ensure!(
            name.starts_with(|c: char| c.is_ascii_lowercase())
                && name.chars().all(is_allowed)
                && name.len() <= NAME_MAX,
            "`name` is part of a field's name; write a lower-case letter, and then up to {} \
             such letters, digits or underscores",
            NAME_MAX - 1
        );
        ensure!(
            !RESERVED.contains(&name),
            "`external.{name}` belongs to [extractor]; choose another `name`"
        );
        let (command, types) = (self.command.clone(), self.types.clone());
        let mut program = Program::new(
            name.to_owned(),
            External {
                command,
                types,
                network: self.network,
            },
        );
        program.external.validate().map_err(anyhow::Error::msg)?;
        program.memory = self.memory.map_or(program.memory, |size| size.0.get());
        ensure!(
            program.memory >= MEMORY_MIN,
            "`memory` is below 16 MiB; write a size with its unit, such as \"1GiB\""
        );
        if let Some(text) = &self.cpu {
            program.cpu = parse::duration(text).map_err(|why| anyhow!("`cpu`: {why}"))?;
        }
        ensure!(
            program.cpu.subsec_nanos() == 0 && !program.cpu.is_zero() && program.cpu <= CPU_MAX,
            "`cpu` must be whole seconds, from \"1s\" to \"1h\""
        );
        program.whole_up_to = self.whole_up_to.map(|size| size.0.get());
        ensure!(
            program.whole_up_to != Some(0),
            "`whole_up_to` is 0, which leaves out every object; raise or remove it"
        );
        program.stay_alive = self.stay_alive;
        ensure!(
            program.whole_up_to.is_some() || !program.stay_alive,
            "a program that stays alive reads whole objects; add `whole_up_to`, such as \"64MiB\""
        );
        Ok(program)
    }
}

impl Extractors {
    /// Validates all sections, and returns the named extractors.
    ///
    /// # Errors
    /// Names the invalid setting.
    pub fn programs(&self) -> Result<Vec<Program>> {
        let checked = self.extractor.iter().try_for_each(External::validate);
        checked.map_err(|why| anyhow!("invalid [extractor] section: {why}"))?;
        let mut names = BTreeSet::new();
        let program = |config: &ExtractorConfig| {
            let name = &config.name;
            ensure!(
                names.insert(name.clone()),
                "two [[extractors]] sections have the name {name:?}; rename one"
            );
            let program = config.program();
            program.with_context(|| format!("invalid [[extractors]] section {name:?}"))
        };
        self.extractors.iter().map(program).collect()
    }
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

/// Reads the configuration file of `up`, which may be absent.
///
/// # Errors
/// When the file cannot be read, has unknown keys, or is invalid.
pub fn load(path: &Path) -> Result<Extractors> {
    let Some(text) = files::read_if_there(path)? else {
        return Ok(Extractors::default());
    };
    let parse = || {
        let config: Extractors = toml::from_str(&text)?;
        config.programs().map(|_| config)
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
        assert!(load(&path).unwrap().extractor.is_none());
        let read = |text: &str| {
            std::fs::write(&path, text).unwrap();
            let loaded = load(&path).map_err(|error| format!("{error:#}"));
            loaded.map(|config| config.extractor)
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

    #[test]
    fn named_extractors_have_defaults_and_refuse_what_cannot_work() {
        let read = |name: &str, rest: &str| {
            let section = |name| format!("[[extractors]]\nname = '{name}'\ncommand = ['cat']\n");
            let text = format!("{}{}{rest}", section("first"), section(name));
            let config: Extractors = toml::from_str(&text).map_err(|error| error.to_string())?;
            config.programs().map_err(|error| format!("{error:#}"))
        };
        let options = "memory = '2GiB'\ncpu = '1min'\nwhole_up_to = 1000\nstay_alive = true";
        let values = |it: &Program| (it.memory, it.cpu.as_secs(), it.whole_up_to, it.stay_alive);
        let programs = read("second", options).unwrap();
        assert_eq!(values(&programs[0]), (256 << 20, 10, None, false));
        assert_eq!(values(&programs[1]), (2 << 30, 60, Some(1000), true));
        for (name, rest, cause) in [
            ("first", "", "two [[extractors]]"),
            ("My.Labels", "", "`name`"),
            ("", "", "`name`"),
            ("video", "", "`name`"),
            ("x", "memory = 512", "`memory`"),
            ("x", "cpu = '0s'", "`cpu`"),
            ("x", "cpu = '1500ms'", "`cpu`"),
            ("x", "cpu = 'long'", "`cpu`"),
            ("x", "stay_alive = true", "`whole_up_to`"),
            ("x", "types = ['jpeg']", "`types`"),
            ("x", "stayalive = true", "stayalive"),
        ] {
            let error = read(name, rest).unwrap_err();
            assert!(error.contains(cause), "{name} {rest}: {error}");
        }
    }
}
