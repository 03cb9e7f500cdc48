#!/bin/busybox sh
# The first process of the guest of `cargo xtask kernel`. Its arguments come from the kernel's command line.
/bin/busybox --install -s /bin
set -e
trap 'poweroff -f' EXIT
export PATH=/bin
mkdir -p /proc /sys /dev /data /tmp
mount -t proc proc /proc
mount -t sysfs sysfs /sys
mount -t devtmpfs devtmpfs /dev
for module in /modules/*; do insmod "$module"; done
ip link set lo up
mount /dev/vda /data
# The limits of the package's systemd unit.
ulimit -n 524288
ulimit -l unlimited
xtask kernel-guest "$@"
