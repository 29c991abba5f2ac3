#!/usr/bin/env bash
# Cargo runs the compiler through this script in scripts/fuzz.sh. It adds libFuzzer's coverage
# instrumentation, which works on stable Rust, to the crates that parse the input.
case ${CARGO_PKG_NAME:-} in
  enfilade-fuzz | enfilade-meta | enfilade-crypto | enfilade-gateway | enfilade-iam | \
    enfilade-query | multer | rustls | sqlparser)
    if [ "${CARGO_CRATE_NAME:-}" != build_script_build ]; then
      exec "$@" -C passes=sancov-module \
        -C llvm-args=-sanitizer-coverage-level=3 \
        -C llvm-args=-sanitizer-coverage-inline-8bit-counters \
        -C llvm-args=-sanitizer-coverage-pc-table \
        -C llvm-args=-sanitizer-coverage-trace-compares
    fi
    ;;
esac
exec "$@"
