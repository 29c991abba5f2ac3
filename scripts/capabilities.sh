#!/usr/bin/env bash
# Probes what some tests need from the machine. The probes use none of Enfilade's code, so a broken
# product never looks like a missing capability.
#
#   scripts/capabilities.sh        prints the missing capabilities, as a value for ENFILADE_SKIP
#   scripts/capabilities.sh NAME   fails and prints the requirements if this one is missing
# shellcheck disable=SC2317,SC2329  # the probes are called by name
set -uo pipefail

declare -A needs=(
  [containers]='root, namespaces, a writable cgroup2 hierarchy, systemd, apt and iproute2'
  [fuse]='/dev/fuse, and the right to mount or fusermount3 (package fuse3)'
  [io_counters]='a kernel with I/O accounting, and TMPDIR on a block device'
  [io_uring]='Linux 5.12 or newer, with io_uring allowed by sysctl and seccomp'
  [loop]='root, loop devices, e2fsprogs and a writable /proc/sys/vm/drop_caches'
  [mount]='the right to mount: root, and CAP_SYS_ADMIN in a container'
  [root]='root'
  [user_namespaces]='root or unprivileged user namespaces'
)

# Each probe runs in an empty folder.

has_containers() {
  has_root && unshare --net --mount true && [ -x /lib/systemd/systemd ] && hash apt ip \
    && grep -qE '^\S+ \S+ cgroup2 rw' /proc/mounts
}

has_fuse() {
  local helper
  : <>/dev/fuse || return
  has_mount && return
  helper=$(command -v fusermount3 || command -v fusermount) || return
  # The helper returns the descriptor of the mount through a socket.
  perl -e '$^F = 99; socketpair(OURS, THEIRS, 1, 1, 0) or exit 1;
    $ENV{_FUSE_COMMFD} = fileno THEIRS; exit !!system @ARGV' "$helper" -- "$PWD/mount" \
    && "$helper" -u -z "$PWD/mount"
}

has_io_counters() {
  local counters=/proc/$BASHPID/io before
  dd if=/dev/urandom of=file bs=1M count=1 conv=fsync && dd if=file iflag=nocache count=0 \
    && before=$(sed -n 's/^read_bytes: //p' "$counters") && cat file \
    && [ "$(sed -n 's/^read_bytes: //p' "$counters")" -ge $((before + (1 << 20))) ]
}

# Calls io_uring_setup, and looks for the features NODROP, EXT_ARG and NATIVE_WORKERS.
has_io_uring() {
  perl -e '$params = "\0" x 120; syscall(425, 8, $params) >= 0 or exit 1;
    exit((unpack("x20 L", $params) & 0x302) != 0x302)'
}

has_loop() {
  [ -w /proc/sys/vm/drop_caches ] && hash dumpe2fs losetup && mkfs.ext4 -q image 4M \
    && mount -o loop image mount && umount -l mount
}

has_mount() { mount -t tmpfs enfilade-probe mount && umount -l mount; }
has_root() { [ "$EUID" -eq 0 ]; }
has_user_namespaces() { unshare --net --map-root-user true; }

has() {
  local folder status=0
  folder=$(mktemp -d) && mkdir "$folder/mount" || exit 2
  (cd "$folder" && "has_$1") &>/dev/null || status=1
  rm -rf "$folder"
  return "$status"
}

if [ "$#" -eq 0 ]; then
  for name in "${!needs[@]}"; do
    has "$name" || echo "$name"
  done | sort | paste -sd,
elif [ -z "${needs[$1]:-}" ]; then
  echo "There is no capability '$1'. Choose one of: ${!needs[*]}."
  exit 2
elif ! has "$1"; then
  echo "This machine lacks the capability '$1', which needs ${needs[$1]}." \
    "Provide it, or skip its tests with ENFILADE_SKIP=$1 (a list separated by commas)."
  exit 1
fi
