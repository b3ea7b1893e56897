// Package testparams defines the kernel command line parameters of the test guest, cmd/blixard-testguest.
// They add to those of package boot, and select what the guest does to show a host's reaction:
//
//	blixard.tick=100ms blixard.behave=crash-after=3s blixard.note=data
package testparams

import (
	"errors"
	"fmt"
	"net"
	"strconv"
	"strings"
	"time"

	"github.com/blixard/blixard/vmm/guest/boot"
)

// Params holds all parameters of the test guest.
type Params struct {
	boot.Params
	Tick    time.Duration // blixard.tick: between heartbeats; default 5s
	Behave  Behaviour     // blixard.behave
	Dial    string        // blixard.dial: HOST:PORT that the guest greets with each tick
	Hold    string        // blixard.hold: HOST:PORT that the guest greets with each tick, on one connection
	Note    string        // blixard.note: serials of disks on which the guest reads and writes a note: a,b
	Share   string        // blixard.share: tags of shares to mount at /run/TAG, also with a note: a,b
	Work    uint32        // blixard.work: memory pages to write and verify in a loop; at most 65536
	Count   string        // blixard.count: serial of the disk on which the guest counts its heartbeats
	Records string        // blixard.records: serial of the disk on which the guest stores the records of clients
}

// DefaultTick is the default time between heartbeats. Under emulation, a heartbeat uses as much CPU
// as hundreds of milliseconds of idling.
const DefaultTick = 5 * time.Second

// minTick keeps a typo from making the guest spin.
const minTick = time.Millisecond

// Parse is like boot.Parse, and also reads the parameters of the test guest.
func Parse(cmdline string) (Params, error) {
	p := Params{Tick: DefaultTick}
	err := boot.Walk(cmdline, p.set)
	return p, err
}

func (p *Params) set(key, value string) (err error) {
	switch key {
	case "blixard.tick":
		var d time.Duration
		if d, err = parsePositive(value); err == nil {
			p.Tick = d
		}
	case "blixard.behave":
		var b Behaviour
		if b, err = parseBehaviour(value); err == nil {
			p.Behave = b
		}
	case "blixard.dial":
		if _, _, err = net.SplitHostPort(value); err == nil {
			p.Dial = value
		}
	case "blixard.hold":
		if _, _, err = net.SplitHostPort(value); err == nil {
			p.Hold = value
		}
	case "blixard.note":
		p.Note = value
	case "blixard.share":
		p.Share = value
	case "blixard.work":
		var n uint64
		if n, err = strconv.ParseUint(value, 10, 17); err == nil {
			p.Work = uint32(min(n, 65536))
		}
	case "blixard.count":
		p.Count = value
	case "blixard.records":
		p.Records = value
	default:
		err = p.Params.Set(key, value)
	}
	return err
}

// Cmdline formats p for a kernel command line: Parse(p.Cmdline()) == p.
func (p Params) Cmdline() (string, error) {
	tick := p.Tick
	if tick == 0 {
		tick = DefaultTick
	}
	pairs := [][2]string{
		{"blixard.name", p.Name},
		{"blixard.uid", p.UID},
		{"blixard.attempt", strconv.FormatUint(p.Attempt, 10)},
		{"blixard.tick", tick.String()},
		{"blixard.behave", p.Behave.String()},
	}

	if p.Hold != "" {
		pairs = append(pairs, [2]string{"blixard.hold", p.Hold})
	}
	if p.Dial != "" {
		pairs = append(pairs, [2]string{"blixard.dial", p.Dial})
	}
	if p.Note != "" {
		pairs = append(pairs, [2]string{"blixard.note", p.Note})
	}
	if p.Share != "" {
		pairs = append(pairs, [2]string{"blixard.share", p.Share})
	}
	if p.Work != 0 {
		pairs = append(pairs, [2]string{"blixard.work", strconv.FormatUint(uint64(p.Work), 10)})
	}
	if p.Count != "" {
		pairs = append(pairs, [2]string{"blixard.count", p.Count})
	}
	if p.Records != "" {
		pairs = append(pairs, [2]string{"blixard.records", p.Records})
	}

	for _, n := range p.Nets {
		for _, arg := range n.KernelArgs("") {
			key, value, _ := strings.Cut(arg, "=")
			pairs = append(pairs, [2]string{key, value})
		}
	}

	out := make([]string, 0, len(pairs))
	for _, kv := range pairs {
		w, err := quoteParam(kv[0], kv[1])
		if err != nil {
			return "", err
		}
		out = append(out, w)
	}
	return strings.Join(out, " "), nil
}

// quoteParam returns key=value as one parameter, or an error if the value cannot be quoted.
func quoteParam(key, value string) (string, error) {
	for _, r := range value {
		if r == '"' || r < ' ' || r == 0x7f {
			return "", fmt.Errorf("%s=%q: a kernel command line cannot carry %q", key, value, r)
		}
	}
	if strings.Contains(value, " ") {
		return key + `="` + value + `"`, nil
	}
	return key + "=" + value, nil
}

func parsePositive(s string) (time.Duration, error) {
	d, err := time.ParseDuration(s)
	if err != nil {
		return 0, errors.New("want a duration, such as 500ms or 5s")
	}
	if d < minTick {
		return 0, fmt.Errorf("want at least %v", minTick)
	}
	return d, nil
}
