//! The files of a backup.

use std::fs;

use super::Lines;
use crate::backup::tests::{backup, files};

#[tokio::test(start_paused = true)]
async fn files_of_backups_are_kept_as_they_were() {
    let mut lines = Lines::default();
    let (_dir, folder, _) = backup().await;
    for file in files(&folder) {
        let name = file.file_name().unwrap().to_string_lossy().into_owned();
        lines.bytes(&name, &fs::read(&file).unwrap());
    }
    lines.compare("backup.txt");
}
