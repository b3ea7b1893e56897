package labtest

import (
	"regexp"
	"strconv"
	"time"
)

// recordsClient talks to the test guest (cmd/blixard-testguest/records.go). 'write' appends each confirmed record to
// a file. 'check' prints those that the guest doesn't have.
const recordsClient = `cat >/var/tmp/records <<'END'
if [ "$1" = check ]; then
    exec 3<>/dev/tcp/127.0.0.1/8008 || exit
    while read -r number word; do
        echo "get $number" >&3 && read -r -t 60 answer <&3 || exit
        [ "$answer" = "$word" ] || echo "record $number is '$answer', not '$word'"
    done </var/tmp/confirmed
    exit
fi
trap '' PIPE
for ((number = 1; ; )); do
    exec 3<>/dev/tcp/127.0.0.1/8008 &&
        while word=word-$number; echo "put $number $word" >&3 && read -r -t 10 answer <&3 && [ "$answer" = ok ]; do
            echo "$((number++)) $word" >>/var/tmp/confirmed
            sleep 0.2
        done
    sleep 2
done 2>/dev/null
END
: >/var/tmp/confirmed`

// watchUnit starts before the daemon at the next boot, and ends when it finds a hypervisor of the VM.
const watchUnit = `cat >/etc/systemd/system/watch.service <<'END'
[Unit]
Before=blixard.service
[Service]
ExecStart=bash -c 'until pgrep -a qemu-system | grep guest=records >/var/tmp/twice; do sleep 0.5; done'
[Install]
WantedBy=multi-user.target
END
pgrep -a qemu-system | grep -c guest=records; systemctl enable -q watch; sync`

// A VM with two copies survives a power cut of its host with each confirmed block. The second machine has the
// copy, the client and the third server.
func testCopies(m1 machine) {
	const (
		third    = "--data-dir /var/tmp/third --run-dir /run/third"
		survives = `blixard vm get records -o json | grep survives_host_loss`
	)
	m2 := bootMachine(m1.t, 2)
	for _, m := range []machine{m1, m2} {
		m.ensurePackage()
		m.deleteNode()
		defer m.deleteNode()
	}
	invite := func() string {
		return regexp.MustCompile(`blx4\.\S+`).FindString(m1.run("blixard node invite --role server"))
	}
	m1.run("blixard cluster init --advertise 10.9.0.1:7946 " + cautiousLease)
	m2.run("blixard cluster join --advertise 10.9.0.2:7946 " + invite())
	m2.run("systemd-run --collect --unit third blixard serve --name third --role server --listen 10.9.0.2:7947 " + third)
	defer m2.run("systemctl stop third; rm -rf /var/tmp/third /run/third")
	m2.await("", "test -S /run/third/blixard.sock")
	m2.run("blixard --server unix:///run/third/blixard.sock cluster join " + invite())

	// On busy emulated machines, a lease of 15 s expires without a fault.
	m1.run("blixard node cordon m2; blixard --no-wait vm create records --disk name=data,size=64MiB -p 8008:8 --memory 256MiB --hypervisor qemu " +
		"--kernel /lab/cache/vmlinuz --initrd /lab/cache/initrd --cmdline blixard.records=data --stop-timeout 1s --lease 45s")
	m1.await(`^records +m1 +Running`, "blixard vm list")
	m1.run("blixard node uncordon m2; blixard --timeout 10m vm update records --copies 2 --now")
	m2.run(recordsClient + "; systemd-run --collect --unit client bash /var/tmp/records write")
	defer m2.succeeds("systemctl stop client")
	awaitRecords := func() {
		before := m2.integer("wc -l </var/tmp/confirmed")
		m2.await("", "test $(wc -l </var/tmp/confirmed) -gt "+strconv.Itoa(before+30))
	}
	awaitRecords()
	m2.await("true", survives)
	awaitRecords()
	m1.expect(`\A\d+\z`, listGuests)
	m2.expect(`\A\z`, listGuests)
	m1.run(watchUnit)
	defer m1.succeeds("systemctl disable --now watch; rm /etc/systemd/system/watch.service /var/tmp/twice")

	m1.t.Log("power cut")
	m1.control("cut")
	cut := time.Now()
	defer m1.control("up")
	m2.await(`^records +m2 +Running`, "blixard vm list")
	m1.record("seconds from the power cut to the start on the copy", strconv.Itoa(int(time.Since(cut).Seconds())))
	awaitRecords()
	guest := m2.run(listGuests)

	// The old writer returns with its file and the record of its VM, and must only catch up.
	m1.control("up")
	m2.await("true", survives)
	m1.expect(`\A\z`, "cat /var/tmp/twice; systemctl is-active -q watch")
	m2.expect(`\A`+guest+`\z`, listGuests)
	m2.expect(`\A\z`, "systemctl stop client; bash /var/tmp/records check")
	m1.record("confirmed blocks after the power cut", m2.run("wc -l </var/tmp/confirmed"))
	m1.run("blixard rm -f records")
}
