#!/usr/bin/env bash
# Packages a finished x86-64 or ARM binary as a .deb and a tarball, and writes SHA256SUMS. It needs
# no root, and the same input gives the same bytes.
#
#   scripts/package.sh BINARY FOLDER [deb|tar]
#
# ENFILADE_VERSION     the version of the package; the default is that of Cargo.toml
# ENFILADE_NOTICES     a file with third-party licences to include (scripts/notices.sh)
# ENFILADE_GENERATOR   the program that writes the completions and man pages; the default is
#                      BINARY, under qemu-user if it is for another architecture
# SOURCE_DATE_EPOCH    the time of every file; the default is that of the last commit
set -euo pipefail
export LC_ALL=C
umask 022

die() { printf 'package: %s\n' "$*" >&2; exit 1; }
need() { command -v "$1" >/dev/null || die "$1 is missing; install the package $2"; }

# Prints the Depends entries for the binary's shared libraries. Symbol versions are the same on
# every architecture, so this machine's symbol tables also serve for a cross build.
library_dependencies() {
  local library package versions minimum
  local -A seen=()
  for library in $(readelf --dynamic "$binary" | sed -n 's/.*(NEEDED).*\[\(.*\)\]/\1/p'); do
    case $library in
      libc.so.6 | libm.so.6 | libdl.so.2 | libpthread.so.0 | librt.so.1 | ld-linux-*) seen[libc6]=1 ;;
      libgcc_s.so.1) seen[libgcc-s1]=1 ;;
      libstdc++.so.6) seen[libstdc++6]=1 ;;
      *) die "cannot derive Depends: no package is known for $library; add it to $0" ;;
    esac
  done
  versions=$(readelf --version-info --wide "$binary" | sed -n 's/.* Name: \([^ ]*\) .*/\1/p')
  for package in $(printf '%s\n' "${!seen[@]}" | sort); do
    if [ "$package" = libc6 ]; then
      minimum=$(sed -n 's/^GLIBC_\([0-9]\)/\1/p' <<<"$versions")
    else
      minimum=$(dpkg-query --control-show "$package:$(dpkg --print-architecture)" symbols |
        awk 'NR == FNR { used[$1 "@" $1]; next } $1 in used { print $2 }' <(echo "$versions") -) ||
        die "cannot read the symbol table of $package; build the .deb on Debian or Ubuntu"
    fi
    minimum=$(sort --version-sort <<<"$minimum" | tail -n 1)
    printf '%s\n' "$package${minimum:+ (>= $minimum)}"
  done | paste -s -d , | sed 's/,/, /g'
}

# stage FOLDER PREFIX ZSH_FOLDER: fills the folder with the files to be installed under the prefix.
stage() {
  local to=$1 prefix=$2 zsh=$3 unit
  local doc=$to/share/doc/enfilade
  mkdir -p "$to"/{bin,lib/systemd/system,lib/sysusers.d} "$doc" \
    "$to"/share/{bash-completion/completions,enfilade/grafana,fish/vendor_completions.d,"zsh/$zsh"}
  cp "$binary" "$to/bin/enfilade"
  for unit in enfilade.service enfilade-drives.service; do
    sed "s|\([=:]\)/usr/|\1$prefix/|" "packaging/$unit" >"$to/lib/systemd/system/$unit"
  done
  cp packaging/sysusers.conf "$to/lib/sysusers.d/enfilade.conf"

  "${generator[@]}" completions bash >"$to/share/bash-completion/completions/enfilade"
  "${generator[@]}" completions fish >"$to/share/fish/vendor_completions.d/enfilade.fish"
  "${generator[@]}" completions zsh >"$to/share/zsh/$zsh/_enfilade"
  "${generator[@]}" man "$to/share/man/man1"
  find "$to/share" -name '*.1' -exec gzip -9 --no-name {} +

  cp -r grafana/{dashboards,prometheus,provisioning} "$to/share/enfilade/grafana"
  rm "$to/share/enfilade/grafana/prometheus/alerts_test.yml"
  cp -r --parents ./*.md LICENSE docs grafana/README.md packaging/haproxy.cfg "$doc"
  [ -z "$notices" ] || cp "$notices" "$doc/THIRD-PARTY-NOTICES"

  chmod -R u=rwX,go=rX,a-s "$to"
  chmod 755 "$to/bin/enfilade"
}

make_tar() {
  local name=enfilade-$version-$machine-linux
  stage "$work/$name" /usr/local site-functions
  tar --create --directory "$work" --sort=name --format=gnu --owner=0 --group=0 --numeric-owner \
    --mtime="@$SOURCE_DATE_EPOCH" "$name" | gzip --no-name >"$work/$name.tar.gz"
  mv "$work/$name.tar.gz" "$out"
}

make_deb() {
  local tree=$work/deb name=enfilade_${version}_$architecture.deb libraries size
  local doc=$tree/usr/share/doc/enfilade
  need dpkg-deb dpkg
  libraries=$(library_dependencies)
  stage "$tree/usr" /usr vendor-completions
  install -m 644 packaging/deb/copyright "$doc"
  install -D -m 644 packaging/deb/lintian-overrides "$tree/usr/share/lintian/overrides/enfilade"
  printf 'enfilade (%s) unstable; urgency=medium\n\n  * See CHANGELOG.md.\n\n -- %s  %s\n' \
    "$version" "$(sed -n 's/^Maintainer: //p' packaging/deb/control)" \
    "$(date --utc --rfc-email --date="@$SOURCE_DATE_EPOCH")" | gzip -9 --no-name >"$doc/changelog.gz"

  size=$(find "$tree" -type f -printf '%s\n' | awk '{ sum += int($1 / 1024) + 1 } END { print sum }')
  install -D -m 755 -t "$tree/DEBIAN" packaging/deb/{postinst,prerm,postrm}
  sed -e "s/@VERSION@/$version/; s/@ARCHITECTURE@/$architecture/; s/@SIZE@/$size/" \
    -e "s/@LIBRARIES@/$libraries/" packaging/deb/control >"$tree/DEBIAN/control"
  (cd "$tree" && find usr -type f -print0 | sort -z | xargs -0 md5sum) >"$tree/DEBIAN/md5sums"
  find "$tree" -exec touch --date="@$SOURCE_DATE_EPOCH" {} +
  dpkg-deb --root-owner-group -Zgzip -z6 --build "$tree" "$work/$name" >/dev/null
  mv "$work/$name" "$out"
}

formats=${3:-tar deb}
case $#:$formats in
  2:* | 3:deb | 3:tar) ;;
  *) die "usage: scripts/package.sh BINARY FOLDER [deb|tar]" ;;
esac
need readelf binutils
binary=$(realpath -e "$1")
case $(readelf --file-header "$binary" 2>/dev/null | sed -n 's/ *Machine: *//p') in
  *X86-64) machine=x86_64 architecture=amd64 ;;
  AArch64) machine=aarch64 architecture=arm64 ;;
  *) die "cannot package $1: it is not an x86-64 or aarch64 executable" ;;
esac

if [ -n "${ENFILADE_GENERATOR:-}" ]; then
  generator=("$(realpath -e "$ENFILADE_GENERATOR")")
elif [ "$machine" = "$(uname -m)" ]; then
  generator=("$binary")
else
  need "qemu-$machine" qemu-user
  # The loader of the sysroot hangs if it picks up the C library of a multiarch installation.
  sysroot=/usr/$machine-linux-gnu
  generator=("qemu-$machine" -L "$sysroot" -E "LD_LIBRARY_PATH=$sysroot/lib" "$binary")
fi
notices=${ENFILADE_NOTICES:+$(realpath -e "$ENFILADE_NOTICES")}
out=$(realpath -m "$2")

cd "$(dirname "${BASH_SOURCE[0]}")/.."
version=${ENFILADE_VERSION:-$(sed -n 's/^version = "\(.*\)"$/\1/p' Cargo.toml)}
[[ $version =~ ^[0-9][0-9A-Za-z.+~-]*$ ]] || die "'$version' is not a valid package version"
: "${SOURCE_DATE_EPOCH:=$(git log -1 --format=%ct 2>/dev/null || stat --format=%Y Cargo.toml)}"
export SOURCE_DATE_EPOCH

mkdir -p "$out"
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
for format in $formats; do
  "make_$format"
done

cd "$out"
shopt -s nullglob
sha256sum -- enfilade_*.deb enfilade-*.tar.gz | tee SHA256SUMS
