#!/usr/bin/env bash
# Runs in a guest with 1.5 GiB, whose kernel has the memory controller. n1 has the default capacity, so its VMs could
# exhaust this machine. The VMs are processes, which the kernel treats as it does hypervisors.
set -euo pipefail
export PATH=/opt:$PATH BLIXARD_TIMEOUT=10m BLIXARD_KVM=no BLIXARD_NETWORK_MODE=rootless
export BLIXARD_DATA_DIR=/srv/n1 BLIXARD_RUN_DIR=/run/n1
trap 'echo "line $LINENO has failed"; blixard vm list; blixard events; tail -n 20 /srv/*.log' ERR

await() {
    local end=$((SECONDS + 900))
    until eval "$*" >/dev/null 2>&1; do
        ((SECONDS < end)) || return 1
        sleep 5
    done
}

# create NAME MIB FLAG...: the VM uses so much memory while the file grow exists, and then records that it has.
create() {
    blixard vm create "$1" --on-host-loss replace --restart never "${@:3}" --process -- /bin/sh -c "
        echo >>/tmp/$1.starts
        until [ -e /tmp/grow ]; do sleep 5; done
        dd if=/dev/zero bs=$2M count=1 | { head -c 1 >/tmp/$1.grown; sleep 9999; }"
}

serve=(blixard serve --allow process --vcpus 4)
"${serve[@]}" --name n1 --listen 127.0.0.1:7001 >/srv/n1.log 2>&1 &
"${serve[@]}" --name n2 --listen 127.0.0.1:7002 --role host --data-dir /srv/n2 --run-dir /run/n2 >/srv/n2.log 2>&1 &
second_daemon=$!
await 'grep ready /srv/n1.log && grep ready /srv/n2.log'
blixard cluster init --lease "$1"

# The two VMs within their reservations are the largest, so a plain OOM killer would choose them.
create whole 310 -m 320m
create modest 310 -m 1g --memory-reservation 320m
create above 150 -m 1g --memory-reservation 128m
create greedy 1000 -m 1g --memory-reservation 64m
create hungry 1000 -m 1g --memory-reservation 64m

invitation=$(blixard node invite --role host | grep -o 'blx4[^ ]*')
BLIXARD_DATA_DIR=/srv/n2 BLIXARD_RUN_DIR=/run/n2 blixard cluster join "$invitation"
create moved 100 -m 1g --memory-reservation 128m
await 'blixard vm list | grep "^moved .* n2 "'

# Another program takes more than the host has set aside.
head -c 120M /dev/zero >/dev/shm/other

kill -KILL $second_daemon
touch /tmp/grow
await "((\$(wc -l </tmp/moved.starts) > 1))"
for name in whole modest above moved; do await test -s /tmp/$name.grown; done
for name in greedy hungry; do await "((\$(wc -l </tmp/$name.starts) > 1))"; done

blixard vm stop greedy hungry
await 'sleep 20; blixard stats --no-stream | grep "above uses"'
blixard stats --no-stream
blixard node list
blixard events
wc -l /tmp/*.starts
echo "$(dmesg | grep -c global_oom || :) kills on a full machine"
