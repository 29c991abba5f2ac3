//! `nas recall`, `nas pin --for` and `nas unpin` for the owner of files, who needs no root.

use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use enfilade_host::parse;
use enfilade_nas::control::Report;
use enfilade_nas::{PIN_MAX, owner};

use super::tree::{PathArgs, Problems};

const POLL: Duration = Duration::from_millis(50);

pub(super) fn pin_time(text: &str) -> Result<Duration, String> {
    let time = Some(parse::duration(text)?);
    let time = time.filter(|time| !time.is_zero() && *time <= PIN_MAX);
    time.ok_or_else(|| "expected a duration of at most 90 days, such as 12h or 7d".to_owned())
}

/// The regular files of a tree that this user may ask for, with their sizes, and the outcome.
#[derive(Default)]
struct Files {
    own: Vec<(PathBuf, u64)>,
    report: Report,
    problems: Problems,
}

impl Files {
    fn find(top: &Path) -> Result<Self> {
        let top =
            fs::canonicalize(top).with_context(|| format!("cannot find {}", top.display()))?;
        let device = top.metadata()?.dev();
        let user = rustix::process::geteuid().as_raw();
        let mut files = Self::default();
        let mut unvisited = vec![top];
        while let Some(path) = unvisited.pop() {
            let mut visit = || {
                let meta = path.symlink_metadata()?;
                if meta.is_dir() && meta.dev() == device {
                    for entry in fs::read_dir(&path)? {
                        unvisited.push(entry?.path());
                    }
                } else if meta.is_file() && (user == 0 || user == meta.uid()) {
                    files.own.push((path.clone(), meta.len()));
                } else if meta.is_file() {
                    files.fail(&path, meta.len(), "it belongs to another user");
                }
                io::Result::Ok(())
            };
            if let Err(error) = visit() {
                files.fail(&path, 0, &error.to_string());
            }
        }
        files.own.sort();
        if let Some((path, _)) = files.own.first()
            && let Err(error) = owner::state(path)
        {
            let path = path.display();
            bail!("cannot reach the volume of {path} ({error}): give a path below its mount point");
        }
        Ok(files)
    }

    fn count(&mut self, label: &str, bytes: u64) {
        self.report
            .files
            .entry(label.into())
            .or_default()
            .add(bytes);
    }

    fn fail(&mut self, path: &Path, bytes: u64, cause: &str) {
        self.count("failed", bytes);
        self.problems.add(path, cause);
    }

    /// Runs `step` for each file, and drops those for which it fails.
    fn each(&mut self, step: impl Fn(&Path) -> io::Result<()>) {
        for (path, bytes) in std::mem::take(&mut self.own) {
            match step(&path) {
                Ok(()) => self.own.push((path, bytes)),
                Err(error) if error.kind() == ErrorKind::ReadOnlyFilesystem => {
                    let cause = "a read-only volume takes only root's `nas recall` and `nas pin`, \
                                 without --for";
                    self.fail(&path, bytes, cause);
                }
                Err(error) => self.fail(&path, bytes, &error.to_string()),
            }
        }
    }

    fn finish(mut self, args: &PathArgs) -> Result<()> {
        for (path, bytes) in std::mem::take(&mut self.own) {
            let state = owner::state(&path);
            self.count(state.as_deref().unwrap_or("gone"), bytes);
        }
        args.finish(&self.report, self.problems)
    }
}

/// Asks for the files, pins them for a time, and waits until they are local.
pub(super) fn recall(args: &PathArgs, pin: Option<Duration>) -> Result<()> {
    let mut files = Files::find(&args.path)?;
    files.each(|path| {
        loop {
            match owner::ask(path, pin) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => std::thread::sleep(POLL),
                other => return other,
            }
        }
    });
    files.each(|path| {
        while owner::state(path)? == owner::RECALLING {
            std::thread::sleep(POLL);
        }
        Ok(())
    });
    // Only now, because a later file may have displaced an earlier one.
    files.each(|path| match &*owner::state(path)? {
        "migrated" => Err(io::Error::other(
            "it is still a stub: colder files do not leave room for it, or its download has \
             failed. Ask for less, or have root run `enfilade nas recall`, which gives the cause",
        )),
        _ => Ok(()),
    });
    if pin.is_some() && files.report.files.contains_key("failed") && !files.own.is_empty() {
        let note = "The other files are pinned; `enfilade nas unpin` ends that.";
        files.report.notes.push(note.to_owned());
    }
    files.finish(args)
}

pub(super) fn unpin(args: &PathArgs) -> Result<()> {
    let mut files = Files::find(&args.path)?;
    files.each(owner::unpin);
    files.finish(args)
}
