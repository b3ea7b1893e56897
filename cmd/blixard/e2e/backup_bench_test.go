package e2e

import (
	"bufio"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/durable/vfs"
	"github.com/blixard/blixard/vmm/storage/hostfs"
)

// Programs for the guest of BenchmarkBackup.
const (
	// fillProgram writes 2 GiB. An emulated guest is slow to make random data, so it repeats one block with a counter.
	// restic compresses each piece on its own, and finds no two that are equal.
	fillProgram = `
import os
block = os.urandom((512 << 10) - 8)
file = os.open("/data/file", os.O_WRONLY | os.O_CREAT)
for i in range(4096):
    os.writev(file, [i.to_bytes(8, "big"), block])
os.sync()`

	scatterProgram = `
import os
file = os.open("/data/file", os.O_WRONLY)
for i in range(100):
    os.pwrite(file, os.urandom(4096), i * (20 << 20))
os.sync()`

	// stallProgram syncs a write to the writable layer each 10 ms. At the end of its input, it prints the longest gap in ms.
	stallProgram = `
import os, select, time
file = os.open("/probe", os.O_WRONLY | os.O_CREAT | os.O_DSYNC)
print("ready", flush=True)
longest, last = 0, time.monotonic()
while not select.select([0], [], [], 0.01)[0]:
    os.pwrite(file, bytes(4096), 0)
    now = time.monotonic()
    longest, last = max(longest, now - last), now
print(longest * 1000)`
)

// BenchmarkBackup saves a running VM with 2 GiB of data to a directory. Its steps build on each other, so each runs once.
func BenchmarkBackup(b *testing.B) {
	c := startCluster(b, 1, withRegistry)
	c.env = append(c.env, "BLIXARD_TIMEOUT=30m")
	long := func(args ...string) *exec.Cmd { return c.Command(b.Context(), args...) }
	run := func(args ...string) {
		if r := runAndCapture(b, long(args...), ""); r.code != 0 {
			b.Fatalf("blixard %s: %v", strings.Join(args, " "), r)
		}
	}

	// Another VM brings the images into the repository, so that the first backup of db has only its disks.
	image := startRegistry(b).Image("python:3.13")
	run("run", "--name", "images", image, "true")
	directory, _ := c.enableBackups()
	run("run", "-d", "--name", "db", "-v", "data:/data", image, "sleep", "infinity")

	longestStall := func(during func()) (ms float64) {
		probe := long("exec", "-i", "db", "python", "-c", stallProgram)
		input := orPanic(probe.StdinPipe())
		output := bufio.NewReader(orPanic(probe.StdoutPipe()))
		orPanic(0, probe.Start())
		orPanic(output.ReadString('\n'))

		during()
		input.Close()
		orPanic(fmt.Fscan(output, &ms))
		orPanic(0, probe.Wait())
		return ms
	}

	for _, step := range []struct{ name, program string }{{"first", fillProgram}, {"unchanged", "pass"}, {"scattered", scatterProgram}} {
		run("exec", "db", "python", "-c", step.program)
		before := hostfs.Usage(vfs.OS, directory)
		stall := longestStall(func() {
			start := time.Now()
			run("backup", "create", "db")
			b.ReportMetric(time.Since(start).Seconds(), step.name+"-s")
		})
		storedMiB := float64(hostfs.Usage(vfs.OS, directory)-before) / (1 << 20)

		b.ReportMetric(float64(c.newestBackup("db").ReadBytes)/(1<<20), step.name+"-read-MiB")
		b.ReportMetric(storedMiB, step.name+"-stored-MiB")
		b.ReportMetric(stall, step.name+"-stall-ms")
		if step.name == "unchanged" && storedMiB >= 1 {
			b.Errorf("the unchanged volume has stored %.2f MiB", storedMiB)
		}
	}

	b.ReportMetric(longestStall(func() { time.Sleep(30 * time.Second) }), "no-backup-stall-ms")
	b.Logf("load average: %s", orPanic(os.ReadFile("/proc/loadavg")))
}

func (c *Cluster) newestBackup(name string) *blixardv1.Backup {
	c.t.Helper()
	list := orPanic(c.Client().API.Backup.ListBackups(c.t.Context(), &blixardv1.ListBackupsRequest{Name: name}))
	return slices.MaxFunc(list.Backups, func(a, b *blixardv1.Backup) int { return a.Time.AsTime().Compare(b.Time.AsTime()) })
}
