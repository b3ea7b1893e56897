# Builds a runner with the layout and the options of microvm.nix. Its guest prints the note on an NVMe disk, and writes its own.
# shellcheck shell=sh disable=SC2154 # the derivation sets the variables
PATH=/usr/bin:/bin
mkdir -p "$out/bin" "$out/share/microvm" root/dev
echo "$hypervisor" >"$out/share/microvm/hypervisor"
echo "$address" >"$out/share/microvm/pci-devices"

tar -xOf /lab/busybox.tar layer.tar | tar -x -C root
cat >root/init <<END
#!/bin/sh
mount -t devtmpfs dev /dev
exec >/dev/console 2>&1
until [ -e /dev/nvme0n1 ]; do sleep 1; done
note=\$(head -n 1 /dev/nvme0n1)
echo "runner of $hypervisor" | dd of=/dev/nvme0n1 conv=fsync && echo "the disk had: \$note"
exec sleep 1000000
END
chmod +x root/init
(cd root && find . | bin/busybox cpio -o -H newc) >"$out/initrd"
truncate -s %4096 "$out/initrd"
cp /lab/cache/vmlinuz "$out/kernel"

cmdline='console=ttyS0 quiet reboot=t panic=-1'
if [ "$hypervisor" = qemu ]; then
    command="/usr/bin/qemu-system-x86_64 -M microvm,accel=kvm:tcg,acpi=on,pcie=on,pic=off,pit=off,rtc=on -m 256M -smp 1 \
-nodefaults -no-user-config -no-reboot -kernel $out/kernel -initrd $out/initrd -chardev stdio,id=stdio,signal=off \
-device virtio-rng-pci -device vfio-pci,host=$address,multifunction=on -serial chardev:stdio -enable-kvm -cpu host \
-append '$cmdline' -nographic -qmp unix:vm.sock,server,nowait"
else
    command="/usr/local/bin/cloud-hypervisor --cpus boot=1 --kernel $out/kernel --initramfs $out/initrd --cmdline '$cmdline' \
--seccomp true --memory size=256M --console null --serial tty --api-socket vm.sock --device path=/sys/bus/pci/devices/$address"
fi
printf '#!/bin/sh\n# The host adds BLIXARD_QEMU_ARGS.\nrm -f vm.sock\nexec %s\n' "$command" >"$out/bin/microvm-run"
printf '#!/bin/sh\necho pci-setup must not run\nexit 1\n' >"$out/bin/pci-setup"
chmod +x "$out"/bin/*
