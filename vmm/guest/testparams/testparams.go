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
	Mount   string        // blixard.mount: file systems to mount: virtiofs:TAG:/etc,ext4:SERIAL:/var
	Diary   string        // blixard.diary: the version with which the guest serves a diary from its files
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

// maxWork limits Params.Work.
const maxWork = 65536

// set sets one parameter. An invalid value changes nothing.
func (p *Params) set(key, value string) error {
	switch key {
	case "blixard.tick":
		tick, err := parsePositive(value)
		if err != nil {
			return err
		}
		p.Tick = tick
	case "blixard.behave":
		behaviour, err := parseBehaviour(value)
		if err != nil {
			return err
		}
		p.Behave = behaviour
	case "blixard.dial":
		if _, _, err := net.SplitHostPort(value); err != nil {
			return err
		}
		p.Dial = value
	case "blixard.hold":
		if _, _, err := net.SplitHostPort(value); err != nil {
			return err
		}
		p.Hold = value
	case "blixard.note":
		p.Note = value
	case "blixard.share":
		p.Share = value
	case "blixard.work":
		const maxWorkBits = 17
		pages, err := strconv.ParseUint(value, 10, maxWorkBits)
		if err != nil {
			return err
		}
		p.Work = uint32(min(pages, maxWork))
	case "blixard.count":
		p.Count = value
	case "blixard.records":
		p.Records = value
	case "blixard.mount":
		p.Mount = value
	case "blixard.diary":
		p.Diary = value
	default:
		return p.Params.Set(key, value)
	}
	return nil
}

// Cmdline formats p for a kernel command line: Parse(p.Cmdline()) == p.
func (p Params) Cmdline() (string, error) {
	var words []string
	for _, param := range p.list() {
		word, err := quoteParam(param.key, param.value)
		if err != nil {
			return "", err
		}
		words = append(words, word)
	}
	return strings.Join(words, " "), nil
}

type param struct{ key, value string }

// list returns the parameters for Cmdline.
func (p Params) list() []param {
	tick := p.Tick
	if tick == 0 {
		tick = DefaultTick
	}
	params := []param{
		{"blixard.name", p.Name},
		{"blixard.uid", p.UID},
		{"blixard.attempt", strconv.FormatUint(p.Attempt, 10)},
		{"blixard.tick", tick.String()},
		{"blixard.behave", p.Behave.String()},
	}

	work := ""
	if p.Work != 0 {
		work = strconv.FormatUint(uint64(p.Work), 10)
	}
	optional := []param{
		{"blixard.hold", p.Hold},
		{"blixard.dial", p.Dial},
		{"blixard.note", p.Note},
		{"blixard.share", p.Share},
		{"blixard.work", work},
		{"blixard.count", p.Count},
		{"blixard.records", p.Records},
		{"blixard.mount", p.Mount},
		{"blixard.diary", p.Diary},
	}
	for _, option := range optional {
		if option.value != "" {
			params = append(params, option)
		}
	}

	for _, n := range p.Nets {
		for _, arg := range n.KernelArgs("") {
			key, value, _ := strings.Cut(arg, "=")
			params = append(params, param{key, value})
		}
	}
	return params
}

// quoteParam returns key=value as one parameter, or an error if the value cannot be quoted.
func quoteParam(key, value string) (string, error) {
	for _, r := range value {
		isControl := r < ' ' || r == 0x7f
		if isControl || r == '"' {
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
