#!/usr/bin/env bash
# C++ compiler launcher that turns librocksdb-sys's file-by-file build into a unity build, which
# RocksDB supports (`make unity.a`). Most of each file's compile time goes into the same headers.
#
# The first file of each group in RocksDB's source list is replaced by the whole group, and the
# other files by an empty one. Any other command line reaches the compiler unchanged.
set -euo pipefail

# Larger groups compile faster in total, but need more memory per job and use fewer cores.
group_size=22
read -ra compiler <<<"${ENFILADE_REAL_CXX:-${CXX:-c++}}"

# The `cc` crate probes flags from another directory, and drops a flag (such as the one for
# hardware CRC32C) if the probe prints anything.
[ -f rocksdb_lib_sources.txt ] || exec "${compiler[@]}" "$@"

# The build script compiles its own copy of build_version.cc.
mapfile -t sources < <(sed -n '/build_version/d; s|^ *\([^ ]*\.cc\) *$|rocksdb/\1|p' \
  rocksdb_lib_sources.txt)
for index in "${!sources[@]}"; do
  [ "${sources[index]}" = "${*: -1}" ] || continue
  unit=$OUT_DIR/unity-$index.cc
  : >"$unit"
  if ((index % group_size == 0)); then
    printf '#include "%s"\n' "${sources[@]:index:group_size}" >"$unit"
  fi
  # shellcheck disable=SC2093 # The loop only searches for the file.
  exec "${compiler[@]}" "${@:1:$#-1}" "$unit"
done
exec "${compiler[@]}" "$@"
