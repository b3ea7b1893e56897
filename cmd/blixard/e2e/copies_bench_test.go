package e2e

import (
	"encoding/json"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
)

// BenchmarkCopies compares a guest with one copy of its volume and a guest with two. The guests take turns,
// so that a busy machine slows both. Each figure is the median of the rounds, in microseconds for one operation.
func BenchmarkCopies(b *testing.B) {
	o := newOverlay(b, "auto", "auto")
	o.startForImages(tolerantLease(), "postgres:17")
	vms := []string{"one", "two"}
	for i, vm := range vms {
		o.Must("run", "-d", "--name", vm, "--copies", fmt.Sprint(i+1), "-v", vm+":"+postgresData, "-e", "POSTGRES_PASSWORD=example", "postgres:17")
		o.awaitPostgres(vm)
		o.Must("exec", "-u", "postgres", vm, "sh", "-ec", "pgbench -i -q; psql -c checkpoint; dd if=/dev/urandom of=$PGDATA/fio bs=1M count=64 conv=fsync")
	}
	fio := func(flags string) func(string) float64 {
		return func(vm string) float64 {
			out := o.Must(strings.Fields("exec " + vm + " fio --name=test --filename=" + postgresData + "/fio --size=64m --direct=1 " +
				"--time_based --runtime=3 --output-format=json " + flags)...)
			var report struct {
				Jobs []struct{ Read, Write struct{ IOPS float64 } }
			}
			orPanic(0, json.Unmarshal([]byte(out), &report))
			return 1e6 / (report.Jobs[0].Read.IOPS + report.Jobs[0].Write.IOPS)
		}
	}
	loads := map[string]func(vm string) float64{
		"synced-write-4k": fio("--rw=randwrite --bs=4k --fdatasync=1"),
		"read-4k":         fio("--rw=randread --bs=4k"),
		"read-1m":         fio("--rw=read --bs=1m"),
		"pgbench": func(vm string) float64 {
			out := o.Must("exec", "-u", "postgres", vm, "pgbench", "-n", "-T", "5")
			return 1e6 / orPanic(strconv.ParseFloat(regexp.MustCompile(`tps = (\S+)`).FindStringSubmatch(out)[1], 64))
		},
	}
	rounds := map[string][]float64{}
	for b.Loop() {
		for name, measure := range loads {
			one := measure(vms[0])
			two := measure(vms[1])
			for unit, value := range map[string]float64{"-one-µs": one, "-two-µs": two, "-ratio": two / one} {
				rounds[name+unit] = append(rounds[name+unit], value)
			}
		}
	}
	for unit, values := range rounds {
		slices.Sort(values)
		b.ReportMetric(values[len(values)/2], unit)
		if strings.HasSuffix(unit, "-ratio") {
			b.Logf("%s: %.2f", unit, values)
		}
	}
	if events := o.Must("events"); strings.Count(events, "CopyAdded") != 2 || strings.Contains(events, "CopyDropped") {
		b.Errorf("the copies of the volume and of the writable layer were not in sync all the time:\n%s", events)
	}
	b.Logf("load average: %s", orPanic(os.ReadFile("/proc/loadavg")))
}
