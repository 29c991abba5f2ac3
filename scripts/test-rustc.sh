#!/usr/bin/env bash
# Cargo runs the compiler through this script for our own crates in `make test`. Crates built at
# opt-level 1 skip rustc's crate-local link-time optimisation, which a profile can turn off only
# for all dependencies at once.
case " $* " in
  *" opt-level=1 "*) exec "$@" -C lto=off ;;
  *) exec "$@" ;;
esac
