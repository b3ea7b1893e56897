// Package boot defines the kernel command line parameters that a host passes to Blixard's guest. The
// guest reads them from /proc/cmdline.
//
//	blixard.name=web blixard.uid=... blixard.attempt=3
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
	"strconv"
	"strings"
)

// Params holds the parameters of a guest. The zero value equals an empty command line.
type Params struct {
	Name    string // blixard.name: the VM's name
	UID     string // blixard.uid: the VM's uid
	Attempt uint64 // blixard.attempt: the number of this start
	Nets    Nets   // ip, ifname, blixard.routed
	Vsock   bool   // blixard.agent=vsock: the channels to the host use vsock, not virtio-serial
	// Disks is blixard.disks: the names of vda, vdb and so on, with commas between them. Without it, the
	// name of a disk is its serial number.
	Disks string
	// Template is blixard.template: the guest becomes a template, and gets its other parameters later.
	Template bool
}

// TemplateParam sets Params.Template.
const TemplateParam = "blixard.template"

// PlaceholderMAC returns the address of the i-th interface of a template.
func PlaceholderMAC(i int) string { return fmt.Sprintf("02:00:00:00:00:%02x", i) }

// VsockParam sets Params.Vsock.
const VsockParam = "blixard.agent=vsock"

// DisksParam returns the parameter that sets Params.Disks.
func DisksParam(names []string) string { return "blixard.disks=" + strings.Join(names, ",") }

// Parse reads the guest's parameters from a kernel command line. On an error, Params still holds all
// valid parameters, so that the guest can boot and report the error.
func Parse(cmdline string) (Params, error) {
	var p Params
	err := Walk(cmdline, p.Set)
	return p, err
}

// Walk calls set with each parameter of a kernel command line, and returns all errors.
func Walk(cmdline string, set func(key, value string) error) error {
	var errs []error
	for _, word := range splitCmdline(cmdline) {
		if word == "--" {
			break // what follows is for init's argv, as in the kernel
		}
		key, value, _ := strings.Cut(word, "=")
		if err := set(key, value); err != nil {
			errs = append(errs, fmt.Errorf("%s=%s: %w", key, value, err))
		}
	}
	return errors.Join(errs...)
}

// Set sets one parameter. A key that is not for Blixard is ignored.
func (p *Params) Set(key, value string) error {
	switch key {
	case "blixard.name":
		p.Name = value
	case "blixard.uid":
		p.UID = value
	case "blixard.attempt":
		attempt, err := strconv.ParseUint(value, 10, 64)
		if err != nil {
			return err
		}
		p.Attempt = attempt
	case "blixard.agent":
		p.Vsock = value == "vsock"
		if !p.Vsock {
			return errors.New("want vsock")
		}
	case TemplateParam:
		p.Template = true
	case "blixard.disks":
		p.Disks = value
	case "ip":
		return p.Nets.parseIP(value)
	case "ifname":
		return p.Nets.parseIfname(value)
	case "blixard.routed":
		return p.Nets.parseRouted(value)
	default:
		if strings.HasPrefix(key, "blixard.") {
			return errors.New("no such parameter")
		}
	}
	return nil
}

// splitCmdline splits like the kernel's next_arg, and removes the quotes.
func splitCmdline(cmdline string) []string {
	var words []string
	var word strings.Builder
	inWord := false // also for a word that has only quotes so far
	quoted := false
	for _, c := range []byte(cmdline) {
		isSpace := strings.IndexByte(" \t\n\r\v\f", c) >= 0
		switch {
		case c == '"':
			inWord = true
			quoted = !quoted
		case isSpace && !quoted:
			if inWord {
				words = append(words, word.String())
				word.Reset()
			}
			inWord = false
		default:
			inWord = true
			word.WriteByte(c)
		}
	}

	if inWord {
		words = append(words, word.String())
	}
	return words
}
