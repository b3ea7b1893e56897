package torture

import (
	"fmt"
	"time"
)

// Instance is one process of a hypervisor, as the kernel of its host has accounted for it. The network and the mirrors
// drop the traffic of a fenced instance, so only its CPU time shows that it executes.
type Instance struct {
	UID  string // of the VM
	Name string
	Host string
	PID  int
	// Samples has the readings between which the guest has used CPU time, in the order of time.
	Samples []Sample
}

// Sample is the CPU time that a guest has used within a span.
type Sample struct {
	Span
	Used time.Duration
}

// bookkeeping is the CPU time that the threads of vCPUs may use before their guest starts, and after it has stopped.
// QEMU resets them and flushes their caches on both hosts of a live move.
const bookkeeping = 10 * time.Millisecond

// Executed returns two times: the guest has certainly executed before From, and after To. A witness that is late makes
// the span shorter, and so causes no false alarm. The result is false if the guest has not executed.
func (i Instance) Executed() (span Span, ok bool) {
	var total time.Duration
	for _, sample := range i.Samples {
		total += sample.Used
	}
	if total <= 2*bookkeeping {
		return Span{}, false
	}

	var used time.Duration
	for _, sample := range i.Samples {
		if used <= bookkeeping {
			span.From = sample.To
		}
		if total-used > bookkeeping {
			span.To = sample.From
		}
		used += sample.Used
	}
	return span, true
}

// judgeInstances requires that the instances of a VM execute one after the other. That also forbids that a suspended
// instance continues after its successor has executed.
func judgeInstances(instances []Instance) Verdict {
	type execution struct {
		Instance
		Span
	}
	describe := func(e execution) string {
		return fmt.Sprintf("process %d on %s from %s to %s", e.PID, e.Host, seconds(e.From), seconds(e.To))
	}

	verdict := Verdict{Judge: InstancesJudge, Phrase: "never two instances"}
	byVM := map[string][]execution{}
	for _, instance := range instances {
		span, ok := instance.Executed()
		if !ok {
			continue
		}

		this := execution{instance, span}
		for _, other := range byVM[instance.UID] {
			if this.From < other.To && other.From < this.To {
				verdict.Phrase = "TWO INSTANCES AT ONCE"
				verdict.addViolation("%s has executed twice: %s, and %s", instance.Name, describe(other), describe(this))
			}
		}
		byVM[instance.UID] = append(byVM[instance.UID], this)
	}

	if len(byVM) == 0 {
		verdict.Phrase = "NO INSTANCE SEEN"
		verdict.addViolation("no guest has used CPU time, so the run proves nothing")
	}
	return verdict
}
