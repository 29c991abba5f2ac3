use std::fmt::Write as _;

use clap::Parser;

use super::*;

const PAGE: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/../../docs/reference/sizing.md"
);
const BEGIN: &str = "<!-- Generated from `enfilade size`. -->\n";
const END: &str = "<!-- End of the generated table. -->";

#[derive(Parser)]
struct Line {
    #[command(flatten)]
    args: SizeArgs,
}

fn size(flags: &str) -> Result<Report> {
    report(&Line::try_parse_from(format!("size {flags}").split(' '))?.args)
}

#[test]
fn impossible_hardware_is_refused_with_the_flag_to_correct() {
    for (flags, named) in [
        ("--enclosures 0", "--enclosures"),
        ("--enclosures 2 --drives 0", "--drives"),
        ("--enclosures 2 --drives 4,4,4", "--drives"),
        ("--enclosures 2 --capacity 30", "--capacity"),
        ("--enclosures 2 --capacity 9PB", "--capacity"),
        ("--enclosures 2 --link NaN", "--link"),
        ("--enclosures 2 --volume-target 0", "--volume-target"),
        ("--enclosures 1 --drives 2", "--profile"),
    ] {
        let error = size(flags).unwrap_err().to_string();
        assert!(error.contains(named), "{flags}: {error}");
    }
}

#[test]
fn a_slow_link_lengthens_rebuilds_and_a_large_enclosure_strands_space() {
    let initial = |flags| {
        size(flags)
            .unwrap()
            .profiles
            .into_iter()
            .find(|it| it.initial)
            .unwrap()
    };
    let [fast, slow] = ["--enclosures 6", "--enclosures 6 --link 10Gbit"].map(initial);
    assert!(slow.drive_rebuild_hours > 5.0 * fast.drive_rebuild_hours);
    let unequal = initial("--enclosures 6 --capacity 60TB,30TB");
    assert_eq!(
        unequal.usable_bytes / 1_000_000_000_000,
        fast.usable_bytes / 1_000_000_000_000
    );
    assert_eq!(unequal.stranded_bytes / 1_000_000_000_000, 648);
}

/// Run with `GOLDEN=write` to update the manual.
#[test]
fn the_table_in_the_manual_is_current() {
    let mut table = String::from(
        "| Enclosures | Usable at 4+2 | It may lose | After `class widen` | Usable | It may lose | \
         Nines | Rebuild of a drive | Of an enclosure |\n|---|---|---|---|---|---|---|---|---|\n",
    );
    let usable = |one: &ProfileReport| {
        format!(
            "{:.0} TB, {:.1} %",
            one.usable_bytes as f64 / 1e12,
            one.usable_percent
        )
    };
    for enclosures in 1..=20 {
        let report = size(&format!("--enclosures {enclosures}")).unwrap();
        let initial = report.profiles.iter().find(|one| one.initial).unwrap();
        let best = report
            .profiles
            .iter()
            .find(|one| one.widened)
            .unwrap_or(initial);
        let cells = [
            usable(initial),
            initial.tolerance(),
            best.profile.clone(),
            usable(best),
            best.tolerance(),
            format!("{:.1}", best.nines),
            hours(best.drive_rebuild_hours),
            best.enclosure_rebuild_hours.map_or("-".to_owned(), hours),
        ];
        writeln!(table, "| {enclosures} | {} |", cells.join(" | ")).unwrap();
    }
    let page = std::fs::read_to_string(PAGE).unwrap();
    let (head, rest) = page.split_once(BEGIN).unwrap();
    let (_, tail) = rest.split_once(END).unwrap();
    let current = format!("{head}{BEGIN}\n{table}\n{END}{tail}");
    match std::env::var("GOLDEN").as_deref() {
        Ok("write") => std::fs::write(PAGE, current).unwrap(),
        _ => assert!(
            page == current,
            "the table is stale; run this test with GOLDEN=write"
        ),
    }
}
