#!/usr/bin/env bash
# Fills FOLDER with QEMU, and with a kernel, an initramfs and a root file system for each guest. All
# come from Debian 13, whichever distribution this machine runs. It needs root.
#
#   tests/hardware/images.sh FOLDER
set -euo pipefail
umask 022
PATH=$PATH:/usr/sbin:/sbin

out=$(realpath -e "$1")
work=$(mktemp -d)
trap 'rm -rf --one-file-system "$work"' EXIT
chmod 755 "$work"

# debian FOLDER ARCHITECTURE VARIANT PACKAGES
debian() {
  local source="deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg]"
  mmdebstrap --architectures="$2" --variant="$3" --include="$4" \
    --aptopt='APT::Default-Release "'"${release:-trixie}"'"' trixie "$1" \
    "$source http://deb.debian.org/debian trixie main" \
    "$source http://deb.debian.org/debian trixie-backports main"
}

# finish ARCHITECTURE: adds the kernel and the agent to the root file system, and writes the images.
finish() {
  local tree=$work/$1 kernel=$work/kernel-$1 initramfs=$work/initramfs-$1 version module
  # The NVMe target has reservations since Linux 6.13.
  release=trixie-backports debian "$kernel" "$1" extract "linux-image-$1,busybox-static"
  version=$(ls "$kernel/usr/lib/modules")
  cp "$(find "$kernel" -type f -name 'vmlinuz*' -print -quit)" "$out/$1.kernel"
  mkdir -p "$tree/usr/lib/modules"
  mv "$kernel/usr/lib/modules/$version" "$tree/usr/lib/modules"
  depmod --basedir "$tree" "$version"

  mkdir -p "$initramfs"/{dev,root}
  cp "$kernel/usr/bin/busybox" "$initramfs"
  echo '#!/busybox sh' >"$initramfs/init"
  modprobe --dirname "$tree" --set-version "$version" --show-depends --all \
    virtio_pci virtio_blk virtio_console virtio_net ext4 xfs nvme |
    awk '$1 == "insmod" && !seen[$2]++ { print $2 }' | while read -r module; do
    xz --decompress --stdout "$module" >"$initramfs/$(basename "$module" .xz)"
    echo "/busybox insmod /$(basename "$module" .xz)" >>"$initramfs/init"
  done
  cat >>"$initramfs/init" <<'END'
/busybox mount -t devtmpfs dev /dev
/busybox mount -t ext4 /dev/vda /root
/busybox mount --move /dev /root/dev
exec /busybox switch_root /root /sbin/init
END
  chmod +x "$initramfs/init"
  (cd "$initramfs" && find . | cpio --quiet --create --format newc) >"$out/$1.initramfs"

  # Runs a command for each line from the test, and answers with its exit status and outputs.
  install /dev/stdin "$tree/usr/bin/agent" <<'END'
#!/bin/sh
export PATH=/usr/sbin:/usr/bin
exec 3<>"$(echo /dev/vport*)"
ip link set lo up
ip address add 10.0.2.15/24 dev eth0
ip link set eth0 up
echo ready >&3
while read -r line <&3; do
  echo "$line" | base64 -d >/run/command
  sh -e /run/command >/run/stdout 2>/run/stderr </dev/null 3>&-
  echo "$?,$(base64 -w 0 /run/stdout),$(base64 -w 0 /run/stderr)" >&3
done
END
  echo "jbof-$1" >"$tree/etc/hostname"
  echo "127.0.0.1 localhost jbof-$1" >"$tree/etc/hosts"
  mke2fs -q -t ext4 -E lazy_itable_init=0 -d "$tree" "$out/$1.root" 8G
  rm -rf "$tree" "$kernel"
}

debian "$out/qemu" amd64 extract qemu-system-x86,qemu-system-arm

debian "$work/amd64" amd64 apt systemd-sysv,udev,dbus,kmod,passwd,xfsprogs,nvme-cli,iproute2
install -D -m 644 /dev/stdin "$work/amd64/etc/systemd/system/agent.service" <<'END'
[Service]
ExecStart=/usr/bin/agent
[Install]
WantedBy=multi-user.target
END
chroot "$work/amd64" systemctl enable agent.service
chroot "$work/amd64" systemctl mask getty.target timers.target e2scrub_reap.service
finish amd64

debian "$work/arm64" arm64 extract base-files,busybox-static,libstdc++6,mount,util-linux,xfsprogs
ln -sf busybox "$work/arm64/usr/bin/sh"
install /dev/stdin "$work/arm64/usr/sbin/init" <<'END'
#!/bin/sh
busybox mount -t proc proc /proc
busybox mount -t sysfs sysfs /sys
busybox --install -s
agent
END
finish arm64

chown -R --no-dereference --reference "$out" "$out"
