# No nixpkgs: the tools are the machine's.
set -eu
PATH=/usr/bin:/bin
. "$here"
echo "building version ${version:-0}"
while [ -n "${gate:-}" ] && [ ! -e "$gate" ]; do sleep 0.1; done
mkdir -p "$out/bin" "$out/share/microvm"
echo qemu >"$out/share/microvm/hypervisor"
for script in "$scripts"/*; do
    name=$(basename "$script")
    { echo '#!/bin/sh'; cat "$here" "$script"; } >"$out/bin/$name"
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
# One share, or none.
if [ -n "${share:-}" ]; then
    mkdir -p "$out/share/microvm/virtiofs/data"
    echo share.sock >"$out/share/microvm/virtiofs/data/socket"
    echo "$share" >"$out/share/microvm/virtiofs/data/source"
    # As the real one, this supervisor hides the output of its program, and outlives it.
    mkdir "$out/libexec"
    mv "$out/bin/virtiofsd-run" "$out/libexec/virtiofsd-data"
    printf '[program:virtiofsd-data]\ncommand=%s\n' "$out/libexec/virtiofsd-data" >"$out/share/supervisord.conf"
    printf '#!/bin/sh\n%s >/dev/null 2>&1\nexec sleep 1000000\n' "$out/libexec/virtiofsd-data" >"$out/libexec/supervisord"
    printf '#!/bin/sh\nexec %s --configuration %s "$@"\n' "$out/libexec/supervisord" "$out/share/supervisord.conf" >"$out/bin/virtiofsd-run"
    chmod +x "$out/libexec/supervisord" "$out/bin/virtiofsd-run"
else
    rm "$out/bin/virtiofsd-run"
fi
[ -z "${cmdline:-}" ] || sed -i "s|-append \".*\"|-append '$cmdline'|" "$out/bin/microvm-run"
# microvm.nix makes that script where the hypervisor has a socket.
if [ "${boots:-yes}" = no ]; then
    rm "$out/bin/microvm-shutdown"
    extraargs=no cpu=max
fi
[ -z "${cpu:-}" ] || sed -i "s/-enable-kvm -cpu [^ ]*/-cpu $cpu/" "$out/bin/microvm-run"
[ "${extraargs:-yes}" = yes ] || sed -i 's/\${BLIXARD_QEMU_ARGS:-}//' "$out/bin/microvm-run"
