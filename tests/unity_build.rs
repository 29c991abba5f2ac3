//! The compiler launcher of RocksDB's unity build compiles every file once and changes no flags.

use std::fs;
use std::path::Path;
use std::process::Command;

/// Runs the launcher with `echo` as the compiler, and returns the compiler's arguments.
fn launch(directory: &Path, source: &str) -> String {
    let launcher = "scripts/unity-cxx.sh";
    let output = Command::new("bash")
        .arg(Path::new(env!("CARGO_MANIFEST_DIR")).join(launcher))
        .args(["-msse4.2", "-c", source])
        .current_dir(directory)
        .env("ENFILADE_REAL_CXX", "echo launched")
        .env("OUT_DIR", directory)
        .output()
        .unwrap();
    // The `cc` crate drops a flag whose probe prints anything.
    assert_eq!(String::from_utf8_lossy(&output.stderr), "");
    assert!(output.status.success());
    String::from_utf8(output.stdout).unwrap().trim().to_owned()
}

#[test]
fn every_listed_file_is_compiled_once_in_a_few_units() {
    let directory = tempfile::tempdir().unwrap();
    let sources: Vec<_> = (0..50).map(|index| format!("db/{index}.cc")).collect();
    let mut list = sources.clone();
    list.insert(30, "util/build_version.cc".to_owned());
    let path = directory.path().join("rocksdb_lib_sources.txt");
    fs::write(path, list.join("\n") + "\n").unwrap();

    let (mut units, mut expected) = (Vec::new(), String::new());
    for source in &sources {
        let arguments = launch(directory.path(), &format!("rocksdb/{source}"));
        let unit = arguments.strip_prefix("launched -msse4.2 -c ").unwrap();
        units.push(fs::read_to_string(unit).unwrap());
        expected += &format!("#include \"rocksdb/{source}\"\n");
    }
    assert_eq!(units.concat(), expected);
    assert_eq!(units.iter().filter(|unit| !unit.is_empty()).count(), 3);
    let unlisted = launch(directory.path(), "build_version.cc");
    assert_eq!(unlisted, "launched -msse4.2 -c build_version.cc");
}

#[test]
fn a_flag_probe_in_another_directory_reaches_the_compiler_unchanged() {
    let directory = tempfile::tempdir().unwrap();
    let arguments = launch(directory.path(), "flag_check.cpp");
    assert_eq!(arguments, "launched -msse4.2 -c flag_check.cpp");
}
