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
	c := drawScriptedWorld(r)

	at := 3 * time.Second
	for len(t.left) > 0 && len(c.Script) < maxTapeSteps {
		at += chance.Pick(r, tapeGaps...)
		c.Script = append(c.Script, fault.Step{At: at, Fault: drawNextStep(r, &c)})
	}

	c.Mix.Safety = at + 10*time.Second
	c.setDefaults()
	return c
}

// tapeGaps are the possible times between two steps.
var tapeGaps = []time.Duration{
	0, time.Millisecond, 10 * time.Millisecond, 100 * time.Millisecond,
	time.Second, time.Second, 3 * time.Second, 10 * time.Second,
}

// drawScriptedWorld draws a small world with an empty script.
func drawScriptedWorld(r *rand.Rand) Config {
	mix := CalmMix()
	mix.Clients = 1 + r.IntN(4)
	mix.Names = 1 + r.IntN(4)
	mix.Latency = chance.Pick(r, 500*time.Microsecond, 5*time.Millisecond, 50*time.Millisecond)
	mix.Small = r.IntN(3) == 0
	mix.Longest = 30 * time.Second

	c := Config{
		Seed:        1 + r.Uint64N(256),
		Servers:     chance.Pick(r, 1, 3, 3, 5),
		Hosts:       r.IntN(3),
		Spares:      r.IntN(2),
		KeepEntries: chance.Pick[uint64](r, 0, 20, 100),
		Mix:         &mix,
		Script:      []fault.Step{},
	}

	leaseMs := uint32(6+r.IntN(10)) * 1000
	c.Settings = &logv1.Settings{
		LeaseMs:        leaseMs,
		RenewMs:        leaseMs / uint32(3+r.IntN(4)),
		LongLeaseMs:    60_000,
		MaxVmLeaseMs:   client.LongOwnLeaseMs,
		DedupeWindowMs: 300_000,
	}
	return c
}

// drawNextStep draws a fault, a failpoint or, in half of the cases, a client operation.
func drawNextStep(r *rand.Rand, c *Config) fault.Fault {
	machines := c.Servers + c.Hosts + c.Spares
	switch r.IntN(4) {
	case 0:
		return fault.DrawAny(r, &c.Mix.Schedule, machines)
	case 1:
		return fault.DrawFailpoint(r, &c.Mix.Schedule, machines)
	default:
		return drawCall(r, &c.Mix.Workload, c.Settings.LeaseMs, len(c.Script))
	}
}

// drawCall draws a client operation. step makes its spec unique.
func drawCall(r *rand.Rand, mix *client.Workload, leaseMs uint32, step int) fault.Call {
	call := fault.Call{
		Client: 1 + r.IntN(mix.Clients),
		Verb:   client.DrawVerb(r),
		Name:   fmt.Sprintf("vm%d", r.IntN(mix.Names)),
	}
	if call.Verb == client.Create || call.Verb == client.Update {
		call.Spec = client.DrawSpec(r, call.Name, leaseMs, mix)
		client.MarkSpec(call.Spec, uint64(step))
	}
	return call
}
