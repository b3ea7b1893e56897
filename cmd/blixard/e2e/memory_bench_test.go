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

var idleServices = flag.Int("idle-services", 20, "the number of services of BenchmarkIdleServices")

// growingServices gives services the default size of a host that overcommits, also on one that can't.
const growingServices = "x-blixard: {default_memory: 128m-2g}\n"

// composeUp starts a project, and returns the command line for its other commands.
func (e *engine) composeUp(project, image, content string) (compose string) {
	file := filepath.Join(e.t.TempDir(), "compose.yaml")
	orPanic(0, os.WriteFile(file, []byte(content), 0o600))
	orPanic(0, e.setUp(image))

	compose = "BLIXARD_TIMEOUT=30m docker compose -p " + project + " -f " + file
	orPanic(0, e.runScript(compose+" up -d"))
	return compose
}

// startFromTemplates recreates the services of a new project, which have booted, when their template exists.
func (e *engine) startFromTemplates(compose string) {
	const usesTemplates = `for vm in $(docker vm list -o name); do docker vm get $vm | grep -q "Started from a template" || exit 1; done`
	eventually(e.t, 15*time.Minute, "all services start from a template", func() error {
		time.Sleep(30 * time.Second)
		orPanic(0, e.runScript(compose+" up -d --force-recreate"))
		return e.runScript(usesTemplates)
	})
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
	b.Run("plain", func(b *testing.B) { measureIdleServices(b, "image: nginx") })
	b.Run("volume", func(b *testing.B) { measureIdleServices(b, "image: nginx, volumes: [/data]") })
}

func measureIdleServices(b *testing.B, keys string) {
	b.Setenv("BLIXARD_MEMORY", "64GiB") // a host that can't overcommit reserves 2.2 GiB for each
	b.Setenv("BLIXARD_DISK", "900GiB")
	file := growingServices + "services:\n"
	for i := range *idleServices {
		file += fmt.Sprintf("  web%d: {%s}\n", i, keys)
	}

	docker := startComposeEngine(b)
	blixard := newBlixardEngine(b)
	for b.Loop() {
		compose := map[*engine]string{
			docker:  docker.composeUp("bench", "nginx", file),
			blixard: blixard.composeUp("bench", "nginx", file),
		}
		blixard.startFromTemplates(compose[blixard])
		time.Sleep(3 * time.Minute) // the agent begins to evict cache after two minutes

		for name, e := range map[string]*engine{"docker": docker, "blixard": blixard} {
			runningMiB := machineMiB()
			orPanic(0, e.runScript(compose[e]+" down"))
			if e == blixard {
				time.Sleep(time.Minute) // the host releases a template a minute after its last VM
			}
			time.Sleep(10 * time.Second)
			b.ReportMetric((runningMiB-machineMiB())/float64(*idleServices), name+"-MiB/service")
		}
	}
}

// BenchmarkPgbench runs pgbench in two services without limits, one from a template and one that has booted. They take
// turns of a minute. The data exceed PostgreSQL's buffers, and the agent begins to evict cache after two minutes.
func BenchmarkPgbench(b *testing.B) {
	const service = "image: postgres, environment: {POSTGRES_PASSWORD: secret}"
	e := newBlixardEngine(b)
	compose := map[string]string{}
	compose["template"] = e.composeUp("template", "postgres", growingServices+"services: {template: {"+service+"}}")
	e.startFromTemplates(compose["template"])
	compose["boot"] = e.composeUp("boot", "postgres", growingServices+"services: {boot: {"+service+`, x-blixard: {template: "off"}}}`)

	subjects := []string{"template", "boot"}
	in := func(name string) string { return compose[name] + " exec -T -u postgres " + name + " " }
	for _, name := range subjects {
		orPanic(0, e.runScript(in(name)+"sh -ec 'until pg_isready; do sleep 5; done; pgbench -i -q -s 12; psql -c checkpoint'"))
	}

	rates := map[string][]float64{}
	for b.Loop() {
		for _, name := range subjects {
			out := orPanic(e.shell(b.Context(), in(name)+"pgbench -n -c 2 -T 60").Output())
			rate := regexp.MustCompile(`tps = ([\d.]+)`).FindSubmatch(out)[1]
			rates[name] = append(rates[name], orPanic(strconv.ParseFloat(string(rate), 64)))
		}
	}

	for name, all := range rates {
		b.Logf("%s: %.0f", name, all)
		slices.Sort(all)
		b.ReportMetric(all[len(all)/2], name+"-tps")
	}
}
