package e2e

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"testing"
	"time"
)

var (
	idleServices  = flag.Int("idle-services", 20, "the number of services of BenchmarkIdleServices")
	programBefore = flag.String("before", "", "an earlier blixard for BenchmarkPgbench, with its shim and agent beside it")
)

// growingServices gives services the default size of a host that overcommits, also on one that can't.
const growingServices = "x-blixard: {default_memory: 128m-2g}\n"

// composeUp starts a project, and returns the command line for its other commands.
func (e *engine) composeUp(image, content string) (compose string) {
	file := filepath.Join(e.t.TempDir(), "compose.yaml")
	orPanic(0, os.WriteFile(file, []byte(content), 0o600))
	orPanic(0, e.setUp(image))

	compose = "docker compose -p bench -f " + file
	orPanic(0, e.runScript("BLIXARD_TIMEOUT=30m "+compose+" up -d"))
	return compose
}

// machineMiB returns the memory of this machine that is neither free nor a cache.
func machineMiB() (mib float64) {
	used := regexp.MustCompile(`(?m)^(?:AnonPages|Shmem|SUnreclaim|KernelStack|PageTables|Percpu): +(\d+)`)
	for _, field := range used.FindAllSubmatch(orPanic(os.ReadFile("/proc/meminfo")), -1) {
		mib += orPanic(strconv.ParseFloat(string(field[1]), 64)) / 1024
	}
	return mib
}

// BenchmarkIdleServices reports the memory that the machine needs for each idle nginx without limits. Nothing else may
// run meanwhile. The measure is what the end of the services frees, because a daemon has garbage from their start.
func BenchmarkIdleServices(b *testing.B) {
	b.Setenv("BLIXARD_MEMORY", "64GiB") // a host that can't overcommit reserves 2.2 GiB for each
	b.Setenv("BLIXARD_DISK", "200GiB")
	file := growingServices + "services:\n"
	for i := range *idleServices {
		file += fmt.Sprintf("  web%d: {image: nginx}\n", i)
	}

	docker := startComposeEngine(b)
	blixard := newBlixardEngine(b)
	for b.Loop() {
		compose := map[*engine]string{docker: docker.composeUp("nginx", file), blixard: blixard.composeUp("nginx", file)}
		time.Sleep(time.Minute) // the services have booted, and the host creates their template
		orPanic(0, blixard.runScript("BLIXARD_TIMEOUT=30m "+compose[blixard]+" up -d --force-recreate"))
		time.Sleep(5 * time.Minute)

		for name, e := range map[string]*engine{"docker": docker, "blixard": blixard} {
			runningMiB := machineMiB()
			orPanic(0, e.runScript(compose[e]+" down"))
			time.Sleep(70 * time.Second) // the host releases a template a minute after its last VM
			b.ReportMetric((runningMiB-machineMiB())/float64(*idleServices), name+"-MiB/service")
		}
	}
}

// BenchmarkPgbench runs pgbench in a service without limits, for a minute in each round. With -before, an earlier
// Blixard takes turns. The data exceed PostgreSQL's buffers, and the agent begins to evict cache after two minutes.
func BenchmarkPgbench(b *testing.B) {
	const file = "services:\n  db: {image: postgres, environment: {POSTGRES_PASSWORD: secret}}\n"
	type subject struct {
		name   string
		engine *engine
		file   string
		exec   string
		rates  []float64
	}
	subjects := []*subject{{name: "now", engine: newBlixardEngine(b), file: growingServices + file}}
	if *programBefore != "" {
		subjects = append(subjects, &subject{name: "before", engine: newBlixardEngineOf(b, *programBefore), file: file})
	}

	for _, s := range subjects {
		s.exec = "BLIXARD_TIMEOUT=30m " + s.engine.composeUp("postgres", s.file) + " exec -T -u postgres db "
		orPanic(0, s.engine.runScript(s.exec+"sh -ec 'until pg_isready; do sleep 5; done; pgbench -i -q -s 12; psql -c checkpoint'"))
	}

	for b.Loop() {
		for _, s := range subjects {
			out := orPanic(s.engine.shell(b.Context(), s.exec+"pgbench -n -c 2 -T 60").Output())
			rate := regexp.MustCompile(`tps = ([\d.]+)`).FindSubmatch(out)[1]
			s.rates = append(s.rates, orPanic(strconv.ParseFloat(string(rate), 64)))
		}
	}

	for _, s := range subjects {
		b.Logf("%s: %.0f", s.name, s.rates)
		slices.Sort(s.rates)
		b.ReportMetric(s.rates[len(s.rates)/2], s.name+"-tps")
	}
}
