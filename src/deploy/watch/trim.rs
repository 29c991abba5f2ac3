//! Tells a drive which blocks its file system has freed. An SSD keeps copying them otherwise.

use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};

const HOUR: Duration = Duration::from_secs(3600);

/// The hours between two trims of a drive.
const PERIOD_HOURS: u32 = 24;

/// The trims of one drive. They run in a child process, because one can take minutes.
#[derive(Default)]
pub(super) struct Trims {
    due: Option<Duration>,
    running: Option<Child>,
}

impl Trims {
    /// Starts `command` if it is due. The `device` number chooses the hour of the first trim, so
    /// that the drives of an enclosure take turns.
    ///
    /// # Errors
    /// When the command cannot be started, or its last run has failed.
    pub(super) fn tend(&mut self, device: u64, now: Duration, command: &mut Command) -> Result<()> {
        if let Some(child) = &mut self.running {
            let Some(status) = child.try_wait()? else {
                return Ok(());
            };
            self.running = None;
            ensure!(
                status.success(),
                "fstrim failed ({status}); run it by hand to see why"
            );
        }
        let turn = rustix::fs::minor(device) % (PERIOD_HOURS - 1);
        if now >= *self.due.get_or_insert(now + HOUR * (1 + turn)) {
            self.due = Some(now + HOUR * PERIOD_HOURS);
            let child = command.stdout(Stdio::null()).spawn();
            self.running = Some(child.context("cannot run fstrim; install util-linux")?);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The hours at which a trim begins, and the number of reported failures.
    fn two_days(minor: u32, program: &str) -> (Vec<u32>, usize) {
        let (mut trims, mut hours, mut failures) = (Trims::default(), Vec::new(), 0);
        for hour in 0..48 {
            let device = rustix::fs::makedev(259, minor);
            let tended = trims.tend(device, HOUR * hour, &mut Command::new(program));
            failures += usize::from(tended.is_err());
            if let Some(child) = &mut trims.running {
                child.wait().unwrap();
                hours.push(hour);
            }
        }
        (hours, failures)
    }

    #[test]
    fn drives_are_trimmed_daily_in_turn_and_a_failure_is_reported() {
        assert_eq!(two_days(0, "true"), (vec![1, 25], 0));
        assert_eq!(two_days(5, "true"), (vec![6, 30], 0));
        assert_eq!(two_days(0, "false"), (vec![1, 25], 2));
    }
}
