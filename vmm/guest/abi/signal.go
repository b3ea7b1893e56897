package abi

import (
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

// The range of the real-time signals, as in glibc.
const (
	rtMin = 34
	rtMax = 64
)

// ParseSignal returns Linux's signal for a name such as SIGTERM, TERM, 15 or SIGRTMIN+3, or else 0.
func ParseSignal(name string) syscall.Signal {
	name = strings.TrimPrefix(strings.ToUpper(name), "SIG")
	if index := slices.Index(signalNames, name); index >= 0 {
		return syscall.Signal(index + 1)
	}

	switch name {
	case "RTMIN":
		return rtMin
	case "RTMAX":
		return rtMax
	}
	if offset, ok := strings.CutPrefix(name, "RTMIN"); ok {
		return signalAt(rtMin, offset)
	}
	if offset, ok := strings.CutPrefix(name, "RTMAX"); ok {
		return signalAt(rtMax, offset)
	}
	return signalAt(0, name) // a plain number
}

// signalAt returns the signal base+offset, or 0 if that is not a signal.
func signalAt(base int, offset string) syscall.Signal {
	n, err := strconv.Atoi(offset)
	if err != nil {
		return 0
	}
	number := base + n
	if number < 1 || number > rtMax {
		return 0
	}
	return syscall.Signal(number)
}
