package e2e

import (
	"fmt"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"
)

// BenchmarkRun measures 'run --rm IMAGE true' under Docker and Blixard in turn, and reports the medians.
// Another run measures the parts: its program prints the times at which the agent took its steps.
func BenchmarkRun(b *testing.B) {
	docker := startDockerEngine(b)
	blixard := newBlixardEngine(b)
	orPanic(0, docker.setUp("debian"))
	orPanic(0, blixard.runScript(`await 'docker run --rm debian grep -q blixard.template /proc/cmdline'`))
	seconds := map[string][]float64{}
	number := func(text string) float64 { return orPanic(strconv.ParseFloat(text, 64)) }
	run := func(e *engine, args string) (begin, end float64, out string) {
		out = string(orPanic(e.shell(b.Context(), "echo $EPOCHREALTIME; docker run --rm "+args+" && echo $EPOCHREALTIME").Output()))
		words := strings.Fields(out)
		return number(words[0]), number(words[len(words)-1]), out
	}
	measure := func(name string, e *engine, args string) {
		begin, end, _ := run(e, args)
		seconds[name] = append(seconds[name], end-begin)
	}
	for b.Loop() {
		measure("docker", docker, "debian true")
		measure("template", blixard, "debian true")
		measure("boot", blixard, "--template off debian true")
		last, end, out := run(blixard, `debian bash -c 'echo now $EPOCHREALTIME >/dev/kmsg; dmesg; echo $EPOCHREALTIME'`)
		lap := func(part string, at float64) {
			seconds[part] = append(seconds[part], at-last)
			last = at
		}
		now := regexp.MustCompile(`(?s)([\d.]+)\] now (\S+).*\n(\S+)\n\S+\n$`).FindStringSubmatch(out)
		for i, m := range regexp.MustCompile(`([\d.]+)\] blixard-guest: (identity|network|image|program)`).FindAllStringSubmatch(out, -1) {
			lap(fmt.Sprint(i+1, "-", m[2]), number(now[2])-number(now[1])+number(m[1]))
		}
		last = number(now[3])
		lap("5-removal", end)
	}
	for name, all := range seconds {
		b.ReportMetric(slices.Sorted(slices.Values(all))[len(all)/2], name+"-s")
	}
}

// BenchmarkThirtyVMs starts 30 idle VMs at once, and reports the memory that each hypervisor does not share.
func BenchmarkThirtyVMs(b *testing.B) {
	m := newLocal(b)
	image := startRegistry(b).Image("debian:12")
	m.env = append(m.env, "BLIXARD_DISK=100GiB") // each VM reserves 2.2 GiB
	m.runIdle("first", image, "-m", "128m")
	m.restartFromTemplate("first")
	m.Must("rm", "-f", "first")
	for b.Loop() {
		var starts sync.WaitGroup
		for range 30 {
			starts.Go(func() {
				if r := m.Run("run", "-d", "-m", "128m", image, "sleep", "9999"); r.code != 0 {
					b.Error(r)
				}
			})
		}
		starts.Wait()
		b.StopTimer()
		time.Sleep(3 * time.Second)
		kib := 0
		for _, s := range m.node.RunningVMs() {
			for _, field := range regexp.MustCompile(`Private_\w+: +(\d+)`).FindAllSubmatch(orPanic(os.ReadFile(fmt.Sprintf("/proc/%d/smaps_rollup", s.VM.PID))), -1) {
				kib += orPanic(strconv.Atoi(string(field[1])))
			}
		}
		b.ReportMetric(float64(kib)*1024/30/1e6, "own-MB")
		m.Must(append([]string{"rm", "-f"}, strings.Fields(m.Must("ps", "-q"))...)...)
		b.StartTimer()
	}
}
