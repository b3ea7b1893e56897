//go:build linux && amd64

package main

import (
	"strings"
	"testing"

	"golang.org/x/sys/unix"
)

func TestUname(t *testing.T) {
	u := &unix.Utsname{}
	copy(u.Sysname[:], "Linux")
	copy(u.Nodename[:], "web")
	copy(u.Release[:], "6.1")
	copy(u.Version[:], "#1 SMP")
	copy(u.Machine[:], "x86_64")
	for args, want := range map[string]string{
		"": "Linux", "-n": "web", "-r": "6.1", "-m -n": "web x86_64", "-sr": "Linux 6.1", "-a": "Linux web 6.1 #1 SMP x86_64",
	} {
		if got, err := unameLine(u, strings.Fields(args)); got != want || err != nil {
			t.Errorf("uname %s: %q %v, want %q", args, got, err, want)
		}
	}
	for _, bad := range []string{"-x", "n", "-"} {
		if got, err := unameLine(u, []string{bad}); err == nil {
			t.Errorf("uname %s: %q", bad, got)
		}
	}
}
