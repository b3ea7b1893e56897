package abi

import (
	"syscall"
	"testing"

	"golang.org/x/sys/unix"
)

func TestParseSignal(t *testing.T) {
	for name, want := range map[string]syscall.Signal{"SIGQUIT": 3, "term": 15, "9": 9, "SIGRTMIN+3": 37, "RTMAX-1": 63, "": 0, "65": 0, "-1": 0} {
		if got := ParseSignal(name); got != want {
			t.Errorf("%q: %d", name, got)
		}
	}
}

func TestSignalsAreThoseOfLinux(t *testing.T) {
	for want := unix.SIGHUP; want <= unix.SIGSYS; want++ {
		name := unix.SignalName(want)
		if got := ParseSignal(name); got != want {
			t.Errorf("%s is %d, want %d", name, got, want)
		}
	}
}
