#!/bin/sh
# Boots systemd in a Debian of its own, made of this machine's: boot.sh DIRECTORY NAME.
#
# To be run in new mount, PID, cgroup, UTS and IPC namespaces. /usr, /etc and /var are this machine's with layers above
# them, in DIRECTORY/changes, that take all writes; everything else begins empty. No service of this machine is started,
# and what the kernel shares between namespaces can only be read.
set -eu
directory=$1
name=$2
mount --make-rprivate /
cd "$directory"
mkdir root
mount --bind root root
cd root
mkdir dev etc home mnt opt proc root run srv sys tmp usr var
chmod 1777 tmp
for layer in usr etc var; do
    mkdir -p "$directory/changes/$layer" "$directory/work/$layer"
    mount -t overlay -o "lowerdir=/$layer,upperdir=$directory/changes/$layer,workdir=$directory/work/$layer" layer $layer
done
for link in bin lib lib64 sbin; do ln -s usr/$link $link; done

mount -t proc proc proc
for shared in proc/sys proc/sysrq-trigger proc/irq proc/bus; do
    [ -e $shared ] || continue
    mount --bind $shared $shared
    mount -o remount,bind,ro $shared
done
mount -t sysfs -o ro sysfs sys
mount -t cgroup2 cgroup2 sys/fs/cgroup
mount -t tmpfs -o mode=755 tmpfs run
mount -t tmpfs -o mode=755 tmpfs dev
mkdir dev/pts dev/shm
mount -t tmpfs tmpfs dev/shm
mount -t devpts -o newinstance,ptmxmode=666 devpts dev/pts
ln -s pts/ptmx dev/ptmx
ln -s /proc/self/fd dev/fd
mknod -m 666 dev/null c 1 3
mknod -m 666 dev/zero c 1 5
mknod -m 666 dev/full c 1 7
mknod -m 666 dev/random c 1 8
mknod -m 666 dev/urandom c 1 9
mknod -m 666 dev/tty c 5 0

# As Debian's installer leaves these: a host takes its own name for loopback.
printf '127.0.0.1 localhost\n127.0.1.1 %s\n' "$name" >etc/hosts
echo "$name" >etc/hostname
: >etc/fstab
# Otherwise dpkg syncs each of the package's thousands of files, which stalls the nodes of other tests.
echo force-unsafe-io >etc/dpkg/dpkg.cfg.d/unsafe-io
rm -r etc/systemd/system
mkdir etc/systemd/system
for unit in systemd-sysctl.service systemd-modules-load.service systemd-remount-fs.service systemd-udevd.service \
    systemd-udev-trigger.service systemd-random-seed.service systemd-timesyncd.service systemd-journald-audit.socket \
    sys-kernel-config.mount sys-kernel-debug.mount sys-kernel-tracing.mount sys-fs-fuse-connections.mount \
    dev-hugepages.mount; do
    ln -s /dev/null etc/systemd/system/$unit
done

mkdir before
pivot_root . before
cd /
umount -l /before
rmdir /before
if [ -w /proc/sys/fs/file-max ] || [ -w /sys/kernel ]; then
    echo "the settings of this machine's kernel could be changed" >&2
    exit 1
fi
# Not among these: what systemd needs for namespaces, users, and signals.
without=-audit_control,-audit_read,-audit_write,-block_suspend,-bpf,-mac_admin,-mac_override,-net_admin,-perfmon
without=$without,-sys_module,-sys_rawio,-sys_time,-syslog,-wake_alarm
exec env -i container=other PATH=/usr/sbin:/usr/bin:/sbin:/bin \
    setpriv --inh-caps=-all --bounding-set "$without" /lib/systemd/systemd --unit=basic.target
