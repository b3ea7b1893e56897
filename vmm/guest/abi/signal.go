package abi

import (
	"cmp"
	"slices"
	"strconv"
	"strings"
	"syscall"
)

// signalNames are the signals 1 to 31 of Linux. Other systems lack some of them, and have other numbers.
var signalNames = []string{
	"HUP", "INT", "QUIT", "ILL", "TRAP", "ABRT", "BUS", "FPE", "KILL", "USR1",
	"SEGV", "USR2", "PIPE", "ALRM", "TERM", "STKFLT", "CHLD", "CONT", "STOP", "TSTP",
	"TTIN", "TTOU", "URG", "XCPU", "XFSZ", "VTALRM", "PROF", "WINCH", "IO", "PWR",
	"SYS",
}

// ParseSignal returns Linux's signal for a name such as SIGTERM, TERM, 15 or SIGRTMIN+3, or else 0.
func ParseSignal(name string) syscall.Signal {
	// The range of the real-time signals, as in glibc.
	const (
		rtMin = 34
		rtMax = 64
	)
	name = strings.TrimPrefix(strings.ToUpper(name), "SIG")

	// A plain number is an offset from 0.
	base := 0
	offset := name
	if rest, ok := strings.CutPrefix(name, "RTMIN"); ok {
		base = rtMin
		offset = cmp.Or(rest, "0")
	} else if rest, ok := strings.CutPrefix(name, "RTMAX"); ok {
		base = rtMax
		offset = cmp.Or(rest, "0")
	}
	if n, err := strconv.Atoi(offset); err == nil && base+n > 0 && base+n <= rtMax {
		return syscall.Signal(base + n)
	}

	// An unknown name has the index -1, and so becomes 0.
	return syscall.Signal(slices.Index(signalNames, name) + 1)
}
