package sim

import (
	"fmt"
	"math/rand/v2"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/fault"
	"github.com/blixard/blixard/sim/seed/chance"
)

// tape is a random source that reads a fuzzer's bytes, so that one changed byte changes one choice.
// FromBytes reads a whole transcript from it: the size of the world, then operations and faults.
// Small delays come from a seed that is also on the tape.
type tape struct {
	left     []byte
	fallback *rand.PCG // used after the last byte
}

// Uint64 repeats the next byte in all eight positions, so that it determines both the high and the
// low bits.
func (t *tape) Uint64() uint64 {
	if len(t.left) == 0 {
		return t.fallback.Uint64()
	}
	b := t.left[0]
	t.left = t.left[1:]
	return uint64(b) * 0x0101010101010101
}

// maxTapeSteps limits a script. More steps make runs slower, but hardly more varied.
const maxTapeSteps = 120

// FromBytes returns the Config that a fuzzer's input encodes.
func FromBytes(b []byte) Config {
	t := &tape{left: b, fallback: rand.NewPCG(1, 2)}
	r := rand.New(t)
	m := CalmMix()
	m.Clients, m.Names = 1+r.IntN(4), 1+r.IntN(4)
	m.Latency = chance.Pick(r, 500*time.Microsecond, 5*time.Millisecond, 50*time.Millisecond)
	m.Small = r.IntN(3) == 0
	m.Longest = 30 * time.Second
	c := Config{
		Seed: 1 + r.Uint64N(256), Servers: chance.Pick(r, 1, 3, 3, 5), Hosts: r.IntN(3), Spares: r.IntN(2),
		KeepEntries: chance.Pick[uint64](r, 0, 20, 100), Mix: &m, Script: []fault.Step{},
	}
	lease := uint32(6+r.IntN(10)) * 1000
	c.Settings = &logv1.Settings{
		LeaseMs: lease, RenewMs: lease / uint32(3+r.IntN(4)), LongLeaseMs: 60_000, MaxVmLeaseMs: client.LongOwnLeaseMs, DedupeWindowMs: 300_000,
	}
	machines := c.Servers + c.Hosts + c.Spares
	at := 3 * time.Second
	for len(t.left) > 0 && len(c.Script) < maxTapeSteps {
		at += chance.Pick(r, 0, time.Millisecond, 10*time.Millisecond, 100*time.Millisecond, time.Second, time.Second, 3*time.Second, 10*time.Second)
		var f fault.Fault
		switch r.IntN(4) {
		case 0:
			f = fault.DrawAny(r, &m.Schedule, machines)
		case 1:
			f = fault.DrawFailpoint(r, &m.Schedule, machines)
		default:
			f = drawCall(r, &m.Workload, lease, len(c.Script))
		}
		c.Script = append(c.Script, fault.Step{At: at, Fault: f})
	}
	m.Safety = at + 10*time.Second
	c.setDefaults()
	return c
}

// drawCall draws a client operation. step makes its spec unique.
func drawCall(r *rand.Rand, mix *client.Workload, lease uint32, step int) fault.Call {
	a := fault.Call{Client: 1 + r.IntN(mix.Clients), Verb: client.DrawVerb(r), Name: fmt.Sprintf("vm%d", r.IntN(mix.Names))}
	if a.Verb == client.Create || a.Verb == client.Update {
		a.Spec = client.DrawSpec(r, a.Name, lease, mix)
		client.MarkSpec(a.Spec, uint64(step))
	}
	return a
}
