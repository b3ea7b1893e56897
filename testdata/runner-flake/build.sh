# No nixpkgs: the tools are the machine's.
set -eu
PATH=/usr/bin:/bin
{ cat "$here"; printf '%s\n' "${lines:-}"; } >settings
. ./settings
[ -z "${share:-}" ] || shares="data:virtiofs:$share: ${shares:-}"
echo "building version ${version:-0}"
[ -z "${gate:-}" ] || echo "waiting for $gate"
while [ -n "${gate:-}" ] && [ ! -e "$gate" ]; do sleep 0.1; done
mkdir -p "$out/bin" "$out/share/microvm"
echo qemu >"$out/share/microvm/hypervisor"

# The devices and the guest's mounts for the shares and the mounted volumes.
devices= mounts= number=0
for entry in ${shares:-}; do
    IFS=: read -r tag proto source point <<END
$entry
END
    number=$((number + 1))
    if [ "$proto" = 9p ]; then
        devices="$devices -fsdev local,id=fs$number,path=$source,security_model=none -device virtio-9p-device,fsdev=fs$number,mount_tag=$tag"
        continue
    fi
    devices="$devices -chardev socket,id=fs$number,path=$tag.sock -device vhost-user-fs-device,chardev=fs$number,tag=$tag"
    [ -z "$point" ] || mounts="$mounts,virtiofs:$tag:$point"

    mkdir -p "$out/share/microvm/virtiofs/$tag" "$out/libexec"
    echo "$tag.sock" >"$out/share/microvm/virtiofs/$tag/socket"
    echo "$source" >"$out/share/microvm/virtiofs/$tag/source"
    server=$out/libexec/virtiofsd-$tag
    printf '#!/bin/sh\nexec %s --socket-path=%s.sock -o source=%s -o cache=auto -o sandbox=chroot\n' "${virtiofsd:-false}" "$tag" "$source" >"$server"
    chmod +x "$server"
    printf '[program:virtiofsd-%s]\ncommand=%s\n' "$tag" "$server" >>"$out/share/supervisord.conf"
done
for entry in ${mounted:-}; do
    number=$((number + 1))
    devices="$devices -drive id=vol$number,format=raw,file=${entry%%:*},if=none -device virtio-blk-device,drive=vol$number,serial=vol$number"
    [ -z "${entry#*:}" ] || mounts="$mounts,ext4:vol$number:${entry#*:}"
done
[ -z "$devices" ] || printf "devices='%s'\nmounts='%s'\n" "$devices" "${mounts#,}" >>settings

for script in "$scripts"/*; do
    name=$(basename "$script")
    { echo '#!/bin/sh'; cat settings "$script"; } >"$out/bin/$name"
    chmod +x "$out/bin/$name"
done
echo "${packages:-}" >"$out/share/packages" # which makes them dependencies
case ${packages:-} in *-broken-*) exit 1 ;; esac
[ "${hostkey:-no}" = yes ] || sed -i /host-key/d "$out/bin/microvm-run"
if [ -n "${boot:-}" ]; then # which may come from the derivation
    sed -i "1a boot=$boot" "$out/bin/microvm-run"
else
    sed -i '/The guest reports its boot/d' "$out/bin/microvm-run"
fi
# As microvm.nix creates a volume with autoCreate. The type raw gets no file system.
for volume in ${volumes:-}; do
    IFS=: read -r image mib type <<END
$volume
END
    {
        printf "if [ ! -e '%s' ]; then\n  truncate -s %sM '%s'\n" "$image" "$mib" "$image"
        [ "$type" = raw ] || echo "  mkfs.$type -q -L '$image' '$image'"
        echo fi
    } >create
    sed -i '/^set -eu$/r create' "$out/bin/microvm-run"
done
if [ -n "${preStart:-}" ]; then # which precedes the creation of the volumes
    printf '%s\n' "$preStart" >pre-start
    sed -i '/^set -eu$/r pre-start' "$out/bin/microvm-run"
fi
# As the real one, this supervisor hides the output of its programs, and outlives them.
if [ -e "$out/share/supervisord.conf" ]; then
    printf '#!/bin/sh\nfor server in %s/libexec/virtiofsd-*; do "$server" >/dev/null 2>&1 & done\nexec sleep 1000000\n' "$out" >"$out/libexec/supervisord"
    printf '#!/bin/sh\nexec %s --configuration %s "$@"\n' "$out/libexec/supervisord" "$out/share/supervisord.conf" >"$out/bin/virtiofsd-run"
    chmod +x "$out/libexec/supervisord" "$out/bin/virtiofsd-run"
fi
[ -z "${cmdline:-}" ] || sed -i "s|-append \".*\"|-append '$cmdline'|" "$out/bin/microvm-run"
if [ "${boots:-yes}" = no ]; then
    sed -i 's/-qmp unix:[^ ]*//' "$out/bin/microvm-run"
    extraargs=no cpu=max
fi
[ -z "${cpu:-}" ] || sed -i "s/-enable-kvm -cpu [^ ]*/-cpu $cpu/" "$out/bin/microvm-run"
[ "${extraargs:-yes}" = yes ] || sed -i /BLIXARD_QEMU_ARGS/d "$out/bin/microvm-run"
