package e2e

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/network/netnstest"
)

// nomadEnv has the path of Nomad's program.
const nomadEnv = "BLIXARD_NOMAD"

const (
	contenderMachines = 3
	manyClients       = 64
)

// contender is a cluster of Blixard or Nomad with its default settings. The machines are numbered from 1.
type contender interface {
	network() netnstest.LAN
	leader() (machine int)
	// kill ends all processes of a machine.
	kill(machine int)
	// runWitness starts the witness on a machine, as a plain program that may move.
	runWitness(machine int)
	witnessFile() string
	// creator returns a function that stores a workload at the leader. No machine is large enough to start the workload.
	creator() func(name string) error
}

// BenchmarkAgainstNomad is 'scripts/bench --against-nomad'. Each case gets a new cluster, and runs once.
func BenchmarkAgainstNomad(b *testing.B) {
	if os.Getenv(nomadEnv) == "" {
		b.Skip("scripts/bench --against-nomad runs this benchmark")
	}
	cases := []struct {
		name    string
		measure func(*testing.B, contender)
	}{
		{"switch-off", measureSwitchOff},
		{"follower-lost", func(b *testing.B, c contender) { measureLoss(b, c, followerOf(c)) }},
		{"leader-lost", func(b *testing.B, c contender) { measureLoss(b, c, c.leader()) }},
		{"follower-cut-off", measureCutOff},
		{"creates", measureCreates},
	}
	systems := []struct {
		name  string
		start func(testing.TB) contender
	}{
		{"blixard", startBlixardContender},
		{"nomad", startNomad},
	}

	for _, test := range cases {
		for _, system := range systems {
			b.Run(test.name+"/"+system.name, func(b *testing.B) {
				test.measure(b, system.start(b))
				b.ReportMetric(0, "ns/op") // 0 hides it
				b.ReportMetric(orPanic(strconv.ParseFloat(loadAverage(), 64)), "load-average")
			})
		}
	}
}

func followerOf(c contender) int { return c.leader()%contenderMachines + 1 }

// settleTime outlasts the deployment of a Nomad job, and the time after which Blixard regards a leader as steady.
const settleTime = 15 * time.Second

func measureSwitchOff(b *testing.B, c contender) {
	const (
		outage = 16 * time.Second
		// aftermath shows an instance that is ended only after the network has returned.
		aftermath = 45 * time.Second
	)
	c.runWitness(followerOf(c))
	time.Sleep(settleTime)

	for machine := 1; machine <= contenderMachines; machine++ {
		c.network().Unplug(machine)
	}
	time.Sleep(outage)
	for machine := 1; machine <= contenderMachines; machine++ {
		c.network().Plug(machine)
	}
	time.Sleep(longOutage(aftermath))
	reportExecution(b, awaitOneInstance(b, c))
}

func measureLoss(b *testing.B, c contender, victim int) {
	c.runWitness(victim)
	time.Sleep(settleTime)

	c.network().Unplug(victim)
	lostAt := sinceBoot()
	c.kill(victim)

	var all executions
	eventually(b, 10*time.Minute, "the replacement", func() error {
		if all = readExecutions(c.witnessFile()); all.instances() < 2 {
			return errors.New("no second instance has started")
		}
		return nil
	})
	b.ReportMetric((all[len(all)-1].first - lostAt).Seconds(), "s-until-replacement")
}

func measureCutOff(b *testing.B, c contender) {
	victim := followerOf(c)
	c.runWitness(victim)
	time.Sleep(settleTime)

	c.network().Unplug(victim)
	time.Sleep(longOutage(time.Minute))
	c.network().Plug(victim)
	reportExecution(b, awaitOneInstance(b, c))
}

func measureCreates(b *testing.B, c contender) {
	const length = 5 * time.Second
	create := c.creator()
	for _, clients := range []int{1, manyClients} {
		var count atomic.Int64
		var group errgroup.Group
		start := time.Now()
		for range clients {
			group.Go(func() error {
				for time.Since(start) < length {
					if err := create(fmt.Sprintf("work-%d-%d", clients, count.Add(1))); err != nil {
						return err
					}
				}
				return nil
			})
		}
		if err := group.Wait(); err != nil {
			b.Fatal(err)
		}
		b.ReportMetric(float64(count.Load())/time.Since(start).Seconds(), fmt.Sprintf("creates/s-of-%d", clients))
	}
}

// executions are the periods in which instances of the witness have executed, by their start. A suspension ends a period.
type executions []instanceSpan

// maxBeatGap is the longest time between two heartbeats of an instance that counts as executing.
const maxBeatGap = time.Second

func readExecutions(file string) (all executions) {
	newest := map[string]int{}
	for line := range strings.Lines(string(orPanic(os.ReadFile(file)))) {
		var beat instanceSpan
		if _, err := fmt.Sscan(line, &beat.uid, &beat.attempt, &beat.instanceID, &beat.first, &beat.workDir); err != nil {
			continue // the last line may be half written
		}
		beat.last = beat.first

		if i, ok := newest[beat.instanceID]; ok && beat.first-all[i].last <= maxBeatGap {
			all[i].last = beat.last
			continue
		}
		newest[beat.instanceID] = len(all)
		all = append(all, beat)
	}
	return all
}

func (e executions) instances() int {
	ids := map[string]bool{}
	for _, period := range e {
		ids[period.instanceID] = true
	}
	return len(ids)
}

// awaitOneInstance waits until exactly one instance executes.
func awaitOneInstance(b *testing.B, c contender) (all executions) {
	eventually(b, 10*time.Minute, "exactly one instance", func() error {
		time.Sleep(maxBeatGap)
		now := sinceBoot()
		all = readExecutions(c.witnessFile())
		current := slices.DeleteFunc(slices.Clone(all), func(period instanceSpan) bool { return now-period.last > maxBeatGap })
		if len(current) != 1 {
			return fmt.Errorf("%d execute", len(current))
		}
		return nil
	})
	return all
}

func reportExecution(b *testing.B, all executions) {
	var none, two time.Duration
	coveredUntil := all[0].last
	for _, period := range all[1:] {
		none += max(0, period.first-coveredUntil)
		two += max(0, min(period.last, coveredUntil)-period.first)
		coveredUntil = max(coveredUntil, period.last)
	}
	b.ReportMetric(none.Seconds(), "s-without-execution")
	b.ReportMetric(two.Seconds(), "s-with-two-instances")
	b.ReportMetric(float64(all.instances()-1), "restarts")
}

// blixardContender has three nodes, each a server and a host.
type blixardContender struct{ *overlay }

func startBlixardContender(t testing.TB) contender {
	o := newOverlay(t, threeHosts...)
	o.start(&logv1.Settings{})
	o.requireFreezers()
	for _, n := range o.nodes[1:] {
		role := &blixardv1.SetUserRoleRequest{Name: "local/" + n.Name, Role: blixardv1.Role_ROLE_ADMIN}
		orPanic(o.Node(1).Local().API.Access.SetUserRole(testContext(t), role))
	}
	return blixardContender{o}
}

func (c blixardContender) network() netnstest.LAN { return c.lan }
func (c blixardContender) leader() int            { return c.indexOf(c.Leader()) }
func (c blixardContender) kill(machine int)       { c.Node(machine).Lose() }
func (c blixardContender) runWitness(machine int) { c.createOnNode(machine, "witness") }

func (c blixardContender) creator() func(name string) error {
	client := c.Leader().Local()
	return func(name string) error {
		_, err := client.API.VM.CreateVM(c.t.Context(), &blixardv1.CreateVMRequest{Name: name, Spec: oversizedSpec()})
		return err
	}
}
