package e2e

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/blixard/blixard/proto/vocab"
)

// serverRole is the role of a host's server when its power is cut.
type serverRole string

const (
	asFollower serverRole = "follower"
	asLeader   serverRole = "leader"
)

// failoverSteps are the steps from a power cut to the first answer of a VM.
var failoverSteps = [...]string{"suspect", "fence", "start", "answer"}

// failoverTimes has the seconds from the power cut to each of failoverSteps.
type failoverTimes [len(failoverSteps)]float64

func (f failoverTimes) String() string {
	var parts []string
	for i, step := range failoverSteps {
		parts = append(parts, fmt.Sprintf("%s %.2f s", step, f[i]))
	}
	return strings.Join(parts, ", ")
}

// BenchmarkPowerCut measures the time without service when a host loses its power, with its VM and the floating
// address. Each figure is the median of the seconds from the cut to a step. The answer of PostgreSQL is a commit.
func BenchmarkPowerCut(b *testing.B) {
	for _, subject := range []struct {
		name, vm string
		boots    bool
	}{
		{name: "postgres", vm: databaseVM},
		{name: "template", vm: webVM},
		{name: "boot", vm: webVM, boots: true},
	} {
		b.Run(subject.name, func(b *testing.B) {
			c := startLeaseCluster(b, subject.vm)
			c.bootsWeb = subject.boots

			seconds := map[string][]float64{}
			for b.Loop() {
				for _, role := range []serverRole{asFollower, asLeader} {
					c.gather()
					times := c.failOver(role)[subject.vm]
					for i, step := range failoverSteps {
						unit := fmt.Sprintf("%s-%d-%s-s", role, i+1, step)
						seconds[unit] = append(seconds[unit], times[i])
					}
				}
			}

			b.ReportMetric(0, "ns/op") // 0 hides it
			for unit, all := range seconds {
				slices.Sort(all)
				b.ReportMetric(all[len(all)/2], unit)
			}
		})
	}
}

// failOver cuts the power of the writer until all VMs answer again, and checks that no commit is lost.
func (c *leaseCluster) failOver(role serverRole) map[string]failoverTimes {
	c.t.Helper()
	if role == asLeader {
		c.electOneOf(c.writer)
	} else {
		c.electOneOf(c.mirror, c.third)
	}
	c.gather() // an election can move the address on a busy machine
	victim := c.writer
	wasLeader := c.Leader() == victim

	cutAt, answeredAt := c.cutPowerUntilAnswers(victim)

	events := c.eventsSince(cutAt)
	suspected := firstEvent(events, vocab.EventHostSuspect)
	fenced := firstEvent(events, vocab.EventHostFenced)
	if suspected == nil || fenced == nil {
		c.t.Fatalf("the VMs answer without a suspicion and a fence:%s", timeline(events, cutAt))
	}

	result := map[string]failoverTimes{}
	for i, name := range c.vms {
		started := wallTime(c.instancesOn(c.HostOf(name), name)[0].shim.Started)
		var times failoverTimes
		for step, at := range []time.Time{suspected.Time.AsTime(), fenced.Time.AsTime(), started, answeredAt[i]} {
			times[step] = at.Sub(cutAt).Seconds()
		}
		result[name] = times
		c.t.Logf("%s after the power cut (leader: %t, template: %t, load average %s): %v", name, wasLeader, c.isFromTemplate(name), loadAverage(), times)
	}

	if c.has(databaseVM) {
		c.checkCommits()
	}
	c.powerOn(victim)
	return result
}

// cutPowerUntilAnswers returns the time of the cut, and that of the next answer of each VM.
func (c *leaseCluster) cutPowerUntilAnswers(victim *Node) (cutAt time.Time, answeredAt []time.Time) {
	c.t.Helper()
	c.isMeasuring.Store(true)
	defer c.isMeasuring.Store(false)
	c.lan.Unplug(c.indexOf(victim))
	cutAt = time.Now()

	// The clients ask already while the test discards the caches of the disk, which can take seconds.
	answeredAt = make([]time.Time, len(c.vms))
	errs := make([]error, len(c.vms))
	var clients sync.WaitGroup
	for i, name := range c.vms {
		clients.Go(func() { answeredAt[i], errs[i] = c.firstAnswer(name) })
	}
	c.cutPower(victim)
	clients.Wait()

	if err := errors.Join(errs...); err != nil {
		c.t.Fatal(err)
	}
	return cutAt, answeredAt
}
