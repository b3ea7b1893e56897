// Package boot defines the kernel command line parameters that a host passes to Blixard's guest. The
// guest reads them from /proc/cmdline.
//
//	blixard.name=web blixard.uid=... blixard.attempt=3 blixard.behave=normal
//
// The boot loader, the kernel and the user may add other parameters, which the parser ignores. An
// invalid Blixard parameter is an error that names it.
//
// The syntax is the kernel's. Double quotes protect spaces, and a value cannot contain a double
// quote or a control character. If a parameter occurs twice, the last value applies.
package boot

import (
	"errors"
	"fmt"
	"net/netip"
	"strconv"
	"strings"
	"time"
)

// Params holds all parameters of a guest. The zero value is valid, and equals an empty command line
// except for the default tick.
type Params struct {
	Name    string        // blixard.name: the VM's name
	UID     string        // blixard.uid: the VM's uid
	Attempt uint64        // blixard.attempt: the number of this start
	Tick    time.Duration // blixard.tick: between heartbeats; default 5s
	Behave  Behaviour     // blixard.behave
	Nets    Nets          // ip, ifname
	Dial    string        // blixard.dial: HOST:PORT that the guest greets with each tick
	Note    string        // blixard.note: serials of disks on which the guest reads and writes a note: a,b
	Share   string        // blixard.share: tags of shares to mount at /run/TAG, also with a note: a,b
	Work    uint32        // blixard.work: memory pages to write and verify in a loop; at most 65536
	Count   string        // blixard.count: serial of the disk on which the guest counts its heartbeats
}

// DefaultTick is the default time between heartbeats. Under emulation, a heartbeat uses as much CPU
// as hundreds of milliseconds of idling.
const DefaultTick = 5 * time.Second

// minTick keeps a typo from making the guest spin.
const minTick = time.Millisecond

// Parse reads the guest's parameters from a kernel command line. On an error, Params still holds all
// valid parameters, so that the guest can boot and report the error.
func Parse(cmdline string) (Params, error) {
	p := Params{Tick: DefaultTick}
	var errs []error
	for _, w := range splitCmdline(cmdline) {
		if w == "--" {
			break // what follows is for init's argv, as in the kernel
		}
		key, value, _ := strings.Cut(w, "=")
		if err := p.setParam(key, value); err != nil {
			errs = append(errs, fmt.Errorf("%s=%s: %w", key, value, err))
		}
	}
	return p, errors.Join(errs...)
}

func (p *Params) setParam(key, value string) (err error) {
	switch key {
	case "blixard.name":
		p.Name = value
	case "blixard.uid":
		p.UID = value
	case "blixard.attempt":
		var n uint64
		if n, err = strconv.ParseUint(value, 10, 64); err == nil {
			p.Attempt = n
		}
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
		if _, err = netip.ParseAddrPort(value); err == nil {
			p.Dial = value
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
	case "ip":
		err = p.Nets.parseIP(value)
	case "ifname":
		err = p.Nets.parseIfname(value)
	default:
		if strings.HasPrefix(key, "blixard.") {
			return errors.New("no such parameter")
		}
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
	for _, n := range p.Nets {
		pairs = append(pairs, n.paramPairs()...)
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

// splitCmdline splits like the kernel's next_arg, and removes the quotes.
func splitCmdline(cmdline string) []string {
	var out []string
	var w strings.Builder
	inWord, quoted := false, false
	for i := range len(cmdline) {
		switch c := cmdline[i]; {
		case c == '"':
			inWord, quoted = true, !quoted
		case !quoted && strings.IndexByte(" \t\n\r\v\f", c) >= 0:
			if inWord {
				out = append(out, w.String())
				w.Reset()
			}
			inWord = false
		default:
			inWord = true
			w.WriteByte(c)
		}
	}
	if inWord {
		out = append(out, w.String())
	}
	return out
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
