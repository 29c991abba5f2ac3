# shellcheck shell=bash
# The stages of `make soak`, which supplies the flags. scripts/soak.sh reads this file.
read -ra cargo_flags <<<"${CARGO_FLAGS:?run make soak}"
read -ra test_flags <<<"${TEST_FLAGS:?} --config .cargo/soak.toml"
read -ra sim_flags <<<"${SIM_FLAGS:?}"
programs=${CARGO_TARGET_DIR:-target}/release

build_tests() { scripts/build.sh test "${test_flags[@]}" --tests --no-run; }
build_sim() { scripts/build.sh build "${sim_flags[@]}"; }
build_chaos() {
  scripts/build.sh build "${cargo_flags[@]}" && scripts/build.sh build "${cargo_flags[@]}" -p chaos
}
scenario() { stage "$1" build_chaos "$programs/chaos" run "${@:2}"; }

suites=$(awk '/^ *test/ && !seen[$2]++ { print $2 }' tests/suites.txt)
for suite in $suites; do
  stage "$suite" build_tests env ENFILADE_SOAK=1 "PROPTEST_RNG_SEED=${PROPTEST_RNG_SEED:-$SEED}" \
    scripts/test.sh --suite "$suite" "${test_flags[@]}"
done

for part in 1 2 3 4; do
  stage "sim-$part" build_sim "$programs/sim" run 60 --first $((SEED + (part - 1) * 60))
done
bugs=$(sed -n '/^const BUGS/,/^];/p' crates/chaos-sim/src/campaign.rs | grep -o 'Bug::[[:alnum:]]*')
for bug in ${bugs//Bug::/}; do
  stage "bug-$bug" build_sim "$programs/sim" bugs "$bug"
done

for part in 1 2 3 4 5; do
  scenario "enclosure-loss-$part" enclosure-loss --pairs "$part/5"
done
scenario power-loss power-loss --rounds 10
for part in 1 2; do
  scenario "power-cut-$part" power-cut --cuts 25
  scenario "tiering-$part" tiering --rounds 3
done
for name in memory growth pace qos blocked-data-port unreachable-leader isolated-gateway \
  killed-leader stalled-shutdown lost-metadata reencode ageing; do
  scenario "$name" "$name"
done
if [ -n "${FROM:-}" ]; then
  # The checksum keeps a pass from counting for another release at the same path.
  release=$(sha256sum <"$FROM")
  scenario "rolling-upgrade-${release:0:8}" rolling-upgrade --from "$(realpath "$FROM")"
fi
