//! Named external extractors. A node can run several, each with limits of its own.

use std::time::Duration;

use tokio::sync::Mutex;

use super::external::{self, END_BYTES, External, MEMORY};
use crate::sandbox::Resident;
use crate::{Extracted, Failure, Limits, Sandbox, Source};

/// The settings of a named extractor.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Program {
    /// Its fields are `external.NAME.*`.
    pub name: String,
    /// The command, and the types for which it runs.
    pub external: External,
    /// Its heap and static data, in bytes.
    pub memory: u64,
    /// Its CPU time for each object.
    pub cpu: Duration,
    /// With a size, it gets whole objects instead of their ends, and larger ones are left out.
    pub whole_up_to: Option<u64>,
    /// Whether one process handles one object after another.
    pub stay_alive: bool,
}

impl Program {
    /// A program with the default options.
    #[must_use]
    pub const fn new(name: String, external: External) -> Self {
        Self {
            name,
            external,
            memory: MEMORY,
            cpu: Limits::extraction().cpu,
            whole_up_to: None,
            stay_alive: false,
        }
    }
}

/// Runs a [`Program`] on one object at a time.
#[derive(Debug)]
pub struct ProgramRunner {
    program: Program,
    sandbox: Sandbox,
    /// Held from the copying of an object to its result, so that one copy exists at a time.
    turn: Mutex<Resident>,
}

impl ProgramRunner {
    /// A runner whose children start like those of `sandbox`, without taking its slots.
    #[must_use]
    pub fn new(sandbox: &Sandbox, program: Program) -> Self {
        let limits = Limits {
            memory: program.memory,
            cpu: program.cpu,
            ..Limits::extraction()
        };
        Self {
            sandbox: sandbox.with_limits(limits),
            turn: Mutex::default(),
            program,
        }
    }

    /// Adds the program's fields to `found`, which holds those of the built-in extractors.
    ///
    /// # Errors
    /// Only on a [transient](Failure::is_transient) failure. Any other is stored as a field.
    pub async fn describe(
        &self,
        source: &dyn Source,
        found: &mut Extracted,
    ) -> Result<(), Failure> {
        let (program, size) = (&self.program, source.size());
        if !program.external.applies_to(source, found) {
            return Ok(());
        }
        let group = format!("external.{}", program.name);
        if let Some(max) = program.whole_up_to.filter(|max| size > *max) {
            let cause = format!("the object is larger than `whole_up_to`, which is {max} bytes");
            found.set_text(&format!("{group}.error"), &cause);
            return Ok(());
        }
        let mut resident = self.turn.lock().await;
        let input = external::copy(source, program.whole_up_to.unwrap_or(END_BYTES)).await?;
        let command = &program.external;
        let output = if program.stay_alive {
            let kind = found.text("file.type").unwrap_or_default();
            resident.ask(&self.sandbox, command, (&input, kind)).await
        } else {
            let run = self.sandbox.run_program(command, input, program.memory);
            run.await.and_then(|output| external::parse(&output))
        };
        let output = output.map_err(|failure| match failure {
            Failure::Unavailable(cause) => {
                Failure::Unavailable(format!("extractor {}: {cause}", program.name))
            }
            failure => failure,
        });
        external::conclude(&group, output, found)
    }
}

#[cfg(test)]
mod tests;
