#!/bin/bash
# Has a whole Debian run SCRIPT: with systemd, cgroup v2, and a kernel that loads its modules when somebody asks for them.
# QEMU emulates the machine, processors too, which needs nothing of this host, and takes minutes. SCRIPT and all FILES are
# in /usr/local/bin there. What SCRIPT says is printed here. Needs root.
#
#	emulate.sh SCRIPT FILE...
set -eu -o pipefail

dir=$(mktemp -d /var/tmp/kuorum-vm-XXXXXX) # up to 3 GB, too much for a tmpfs
trap 'rm -rf "$dir"' EXIT
trap 'exit 1' INT TERM

# The initrd has the drivers of the disk, and no others.
mkdir -p "$dir/initramfs-tools"/{conf.d,modules.d}
echo MODULES=list >"$dir/initramfs-tools/conf.d/disk"
printf '%s\n' nfit nd_pmem >"$dir/initramfs-tools/modules.d/disk"

root=$dir/root
for try in 1 2 3; do # a mirror may be in the middle of a change
  mmdebstrap --quiet --variant=minbase --keyring=/usr/share/keyrings/debian-archive-keyring.gpg \
    --essential-hook="copy-in $dir/initramfs-tools /usr/share" \
    --include=systemd-sysv,kmod,iproute2,procps,nftables,linux-image-cloud-amd64 bookworm "$root" && break
  test $try != 3
  rm -rf "$root"
done
install -t "$root/usr/local/bin" "$@"
cat >"$root/etc/systemd/system/script.service" <<UNIT
[Service]
Environment=HOME=/root TERM=dumb PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
ExecStart=/usr/local/bin/$(basename "$1")
ExecStopPost=/usr/bin/systemctl poweroff --force
StandardOutput=file:/dev/ttyS0
StandardError=inherit

[Install]
WantedBy=multi-user.target
UNIT
systemctl --quiet --root="$root" enable script.service
systemctl --quiet --root="$root" mask serial-getty@ttyS0.service # what else speaks there
mke2fs -q -t ext4 -d "$root" "$dir/disk" 12G >/dev/null
cp --dereference "$root/vmlinuz" "$root/initrd.img" "$dir"
rm -r "$root"

# While the machine works its clock counts instructions, a nanosecond each. By a real one it would be so slow, on a slow host,
# that timers and health checks took all of its time. QEMU counts for one processor at a time: a second would add nothing.
# Its disk is persistent memory, so that the processor, and with it that clock, stands still while the host's disk does.
# What is written stays in the host's memory.
qemu-system-x86_64 -accel tcg -icount shift=0 -cpu qemu64 -smp 1 -m 4G,slots=1,maxmem=16G -nic none -display none -no-reboot \
  -kernel "$dir/vmlinuz" -initrd "$dir/initrd.img" -append "root=/dev/pmem0 rw console=ttyS0 quiet mitigations=off panic=-1" \
  -object "memory-backend-file,id=disk,size=12G,share=off,reserve=off,mem-path=$dir/disk" \
  -machine nvdimm=on -device nvdimm,memdev=disk -serial stdio </dev/null |
  sed --unbuffered 's/\r$//'
